package seriatim;

/**
 * A participant failed to flush, or to roll back for an abort. The cause is its error. The
 * transaction cannot commit.
 */
public final class ParticipantException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    ParticipantException(String message, Exception cause) {
        super(message + ": " + cause, cause, Attempts.mayRetry(cause), Outcome.NOT_COMMITTED);
    }
}
