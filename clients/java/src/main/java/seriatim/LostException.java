package seriatim;

/**
 * A transaction on tables ended without a commit: by its lifetime, a lost connection, a failover or
 * an operator.
 */
public final class LostException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    LostException(String message, boolean retryable) {
        super(message, null, retryable, Outcome.NOT_COMMITTED);
    }
}
