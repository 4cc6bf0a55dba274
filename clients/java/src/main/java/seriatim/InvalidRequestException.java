package seriatim;

/** The table server refused an argument: it is over a limit, or does not fit the table's kind. */
public final class InvalidRequestException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    InvalidRequestException(String message, boolean retryable) {
        super(message, null, retryable, Outcome.NOT_COMMITTED);
    }
}
