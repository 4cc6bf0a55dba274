package seriatim;

import java.time.Duration;

/**
 * The options of {@link Tables#work}. Immutable: each {@code with} method returns a changed copy.
 */
public final class WorkerOptions {
    private static final WorkerOptions DEFAULTS =
            new WorkerOptions(60_000, 20, Time.FOREVER, TableOptions.defaults());

    private final long leaseMillis;
    private final int attempts;
    private final long idle;
    private final TableOptions transaction;

    private WorkerOptions(long leaseMillis, int attempts, long idle, TableOptions transaction) {
        this.leaseMillis = leaseMillis;
        this.attempts = attempts;
        this.idle = idle;
        this.transaction = transaction;
    }

    /** A lease of 60 s and 20 attempts for each job, without end. */
    public static WorkerOptions defaults() {
        return DEFAULTS;
    }

    /** How long no other worker gets a job. After that time, an unfinished job is due again. */
    public WorkerOptions withLease(Duration lease) {
        Arguments.positiveNanos("the lease", lease);
        return new WorkerOptions(Arguments.millis("the lease", lease), attempts, idle, transaction);
    }

    /** How often a job is leased at most, before it moves to the table {@code QUEUE.failed}. */
    public WorkerOptions withAttempts(int attempts) {
        Arguments.require(
                attempts >= 1,
                "the number of attempts must be at least 1: for no limit, use"
                        + " withUnlimitedAttempts");
        return new WorkerOptions(leaseMillis, attempts, idle, transaction);
    }

    /** Never gives a job up. */
    public WorkerOptions withUnlimitedAttempts() {
        return new WorkerOptions(leaseMillis, 0, idle, transaction);
    }

    /** Returns once no job has been due for this long; with zero, as soon as no job is due. */
    public WorkerOptions withIdle(Duration idle) {
        long nanos = Arguments.nanos("the idle time", idle);
        return new WorkerOptions(leaseMillis, attempts, nanos, transaction);
    }

    /** The options of the transaction that removes a job and saves its result. */
    public WorkerOptions withTransaction(TableOptions transaction) {
        Arguments.require(
                transaction.idempotencyKey() == null,
                "a worker saves each result once without an idempotency key: leave the key out");
        Arguments.require(
                transaction.deadlineNanos() == 0,
                "a worker has no deadline: use withIdle, or interrupt its thread");
        return new WorkerOptions(leaseMillis, attempts, idle, transaction);
    }

    long leaseMillis() {
        return leaseMillis;
    }

    /** 0 for no limit. */
    int attempts() {
        return attempts;
    }

    long idleNanos() {
        return idle;
    }

    TableOptions transaction() {
        return transaction;
    }
}
