package seriatim;

/** The snapshot has expired, so its versions may have been removed. Take a new one. */
public final class SnapshotTooOldException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    SnapshotTooOldException(String message) {
        super(message, null, true, Outcome.NOT_COMMITTED);
    }
}
