package seriatim;

/**
 * An atomic batch that is still being applied holds one of the keys. Run the transaction again
 * shortly.
 */
public final class HeldException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    HeldException(String message) {
        super(message, null, true, Outcome.NOT_COMMITTED);
    }
}
