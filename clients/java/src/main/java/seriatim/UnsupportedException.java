package seriatim;

/** The table server or its database cannot do this call. The message names the remedy. */
public final class UnsupportedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    UnsupportedException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
