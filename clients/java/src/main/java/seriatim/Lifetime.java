package seriatim;

/**
 * For how long a transaction may write and read. Both count from before the begin was sent, so the
 * client stops no later than the server.
 */
final class Lifetime {
    private final long deadline;
    private final long agedAt;

    Lifetime(long askedAt, TransactionOptions options, Welcome server) {
        deadline = askedAt + options.lifetimeNanos();
        agedAt = askedAt + server.snapshotAge();
    }

    long deadline() {
        return deadline;
    }

    /** Whether only the open transaction keeps its snapshot's versions in the stores. */
    boolean isAged() {
        return Time.now() > agedAt;
    }

    boolean isExpired() {
        return Time.now() >= deadline;
    }

    /**
     * An invalid transaction is forgotten some time after its deadline, and a later write would
     * look committed.
     */
    void checkDeadline() {
        if (isExpired()) {
            throw new ExpiredException(
                    "the transaction has passed its deadline, and may write no more: raise its"
                            + " lifetime");
        }
    }
}
