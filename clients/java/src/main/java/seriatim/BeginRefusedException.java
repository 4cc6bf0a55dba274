package seriatim;

/** The transaction's options, or the number of timestamps, are outside the server's limits. */
public final class BeginRefusedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    BeginRefusedException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
