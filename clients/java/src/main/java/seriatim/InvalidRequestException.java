package seriatim;

/**
 * A mistake that has ended the transaction: an argument is over a limit of the table server or does
 * not fit the table's kind, or a {@link Scan} has met a row that its loop has written.
 */
public final class InvalidRequestException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    InvalidRequestException(String message, boolean retryable) {
        super(message, null, retryable, Outcome.NOT_COMMITTED);
    }
}
