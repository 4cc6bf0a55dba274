package seriatim;

/** The result of a commit. */
public enum Outcome {
    /** The transaction is durably committed. */
    COMMITTED,
    /** The transaction has not committed, and no commit is on its way. */
    NOT_COMMITTED,
    /** The transaction may have committed. Settle it before you roll back or run it again. */
    UNKNOWN
}
