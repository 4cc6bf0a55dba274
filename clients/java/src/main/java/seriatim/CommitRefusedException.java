package seriatim;

/** A commit, record or checkpoint is outside a limit or a rule. The transaction stays open. */
public final class CommitRefusedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    CommitRefusedException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
