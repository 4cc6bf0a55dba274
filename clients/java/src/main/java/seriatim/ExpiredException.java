package seriatim;

/**
 * The transaction passed its deadline and is now invalid. Run it again, with a longer lifetime if
 * necessary.
 */
public final class ExpiredException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    ExpiredException(String message) {
        super(message, null, true, Outcome.NOT_COMMITTED);
    }
}
