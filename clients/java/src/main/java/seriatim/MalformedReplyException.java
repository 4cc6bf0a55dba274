package seriatim;

/** The server's reply violates the protocol. */
public final class MalformedReplyException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    MalformedReplyException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
