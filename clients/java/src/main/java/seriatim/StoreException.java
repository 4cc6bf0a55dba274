package seriatim;

/** A store of the table server has failed, or does not belong to the database. */
public final class StoreException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    StoreException(String message, boolean retryable) {
        super(message, null, retryable, Outcome.NOT_COMMITTED);
    }
}
