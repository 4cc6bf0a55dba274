package seriatim;

/** The transaction had already ended. */
public final class NotInProgressException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    private final Status status;

    NotInProgressException(Status status) {
        super(
                "the transaction is not in progress: " + status,
                null,
                status.outcome() == Outcome.NOT_COMMITTED,
                status.outcome());
        this.status = status;
    }

    /** How it ended. */
    public Status status() {
        return status;
    }
}
