package seriatim;

/**
 * The server lost acknowledged state: its log was truncated or its data replaced. No guarantee
 * holds: stop.
 */
public final class WentBackException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    WentBackException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
