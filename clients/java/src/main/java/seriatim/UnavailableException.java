package seriatim;

/** The server was unreachable, silent or overloaded until the deadline, or the client is closed. */
public final class UnavailableException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    UnavailableException(String message, Throwable cause) {
        super(message, cause, true, Outcome.NOT_COMMITTED);
    }
}
