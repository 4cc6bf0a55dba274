package seriatim;

/**
 * A store is unregistered, reported a bound that was never issued, or exceeds the limit of stores.
 */
public final class StoreRefusedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    StoreRefusedException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
