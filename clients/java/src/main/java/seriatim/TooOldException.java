package seriatim;

/** The transaction is too old for conflict detection. Run it again. */
public final class TooOldException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    TooOldException(String message) {
        super(message, null, true, Outcome.NOT_COMMITTED);
    }
}
