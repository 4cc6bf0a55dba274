package seriatim;

/** The server was unreachable, silent or overloaded until the deadline, or the client is closed. */
public final class UnavailableException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    UnavailableException(String message, Throwable cause) {
        this(message, cause, true);
    }

    UnavailableException(String message, Throwable cause, boolean retryable) {
        super(message, cause, retryable, Outcome.NOT_COMMITTED);
    }

    static UnavailableException closed() {
        return new UnavailableException("the client is closed", null, false);
    }
}
