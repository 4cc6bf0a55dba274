package seriatim;

import java.time.Duration;
import java.util.function.Consumer;

/**
 * The options of {@link Tables#work}. Immutable: each {@code with} method returns a changed copy.
 */
public final class WorkerOptions {
    private static final WorkerOptions DEFAULTS = new WorkerOptions(new Values());
    private static final long DEFAULT_TIME_LIMIT = 3600 * Time.SECOND;

    /** Each free place has a thread, and a Take that waits at the server. */
    private static final int CONCURRENCY_MAX = 10_000;

    /** Reached only through a final field, so options are safe to publish in any way. */
    private static final class Values {
        private long leaseMillis = 60_000;

        /** 0 for no limit. */
        private int attempts = 20;

        /** 0 for the server's default. */
        private long retryPauseMillis;

        /** 0 for the default. */
        private long timeLimit;

        private int concurrency = 1;
        private long idle = Time.FOREVER;
        private TableOptions transaction = TableOptions.defaults();
    }

    private final Values values;

    private WorkerOptions(Values values) {
        this.values = values;
    }

    /** One job at a time, a lease of 60 s and 20 attempts for each job, without end. */
    public static WorkerOptions defaults() {
        return DEFAULTS;
    }

    private WorkerOptions with(Consumer<Values> change) {
        Values copy = new Values();
        copy.leaseMillis = values.leaseMillis;
        copy.attempts = values.attempts;
        copy.retryPauseMillis = values.retryPauseMillis;
        copy.timeLimit = values.timeLimit;
        copy.concurrency = values.concurrency;
        copy.idle = values.idle;
        copy.transaction = values.transaction;
        change.accept(copy);
        return new WorkerOptions(copy);
    }

    /**
     * How many jobs run at a time, at most 10 000. With more than one, {@code perform} and {@code
     * save} run on daemon threads of the client.
     */
    public WorkerOptions withConcurrency(int concurrency) {
        Arguments.require(
                concurrency >= 1 && concurrency <= CONCURRENCY_MAX,
                "the concurrency must be from 1 to 10 000");
        return with(copy -> copy.concurrency = concurrency);
    }

    /**
     * The longest time of one {@code perform}. Then the attempt has failed, and the worker
     * interrupts {@code perform} and goes on without it. With this option, {@code perform} and
     * {@code save} run on daemon threads of the client.
     *
     * <p>The default is one hour, or the lease if that is longer. A worker on the caller's thread
     * reports the failure at that limit, but has to wait for {@code perform}.
     */
    public WorkerOptions withTimeLimit(Duration timeLimit) {
        long nanos = Arguments.positiveNanos("the time limit", timeLimit);
        return with(copy -> copy.timeLimit = nanos);
    }

    /**
     * The pause after a job's first failure, which doubles with each further failure. The default
     * is 1 s, or the lease if that is shorter.
     */
    public WorkerOptions withRetryPause(Duration pause) {
        Arguments.positiveNanos("the retry pause", pause);
        return with(copy -> copy.retryPauseMillis = Arguments.millis("the retry pause", pause));
    }

    /** How long a dead worker keeps a job. A live worker renews its leases. */
    public WorkerOptions withLease(Duration lease) {
        Arguments.positiveNanos("the lease", lease);
        return with(copy -> copy.leaseMillis = Arguments.millis("the lease", lease));
    }

    /** How often a job is attempted at most, before it moves to the table {@code QUEUE.failed}. */
    public WorkerOptions withAttempts(int attempts) {
        Arguments.require(
                attempts >= 1,
                "the number of attempts must be at least 1: for no limit, use"
                        + " withUnlimitedAttempts");
        return with(copy -> copy.attempts = attempts);
    }

    /** Never gives a job up. */
    public WorkerOptions withUnlimitedAttempts() {
        return with(copy -> copy.attempts = 0);
    }

    /** Returns once no job has been due or running for this long; with zero, as soon as none is. */
    public WorkerOptions withIdle(Duration idle) {
        long nanos = Arguments.nanos("the idle time", idle);
        return with(copy -> copy.idle = nanos);
    }

    /** The options of the transaction that removes a job and saves its result. */
    public WorkerOptions withTransaction(TableOptions transaction) {
        Arguments.require(
                transaction.idempotencyKey() == null && !transaction.hasFingerprint(),
                "a worker saves each result once without an idempotency key: leave the key and the"
                        + " fingerprint out");
        Arguments.require(
                transaction.deadlineNanos() == 0,
                "a worker has no deadline: use withTimeLimit, withIdle or Tables.stopWorkers");
        return with(copy -> copy.transaction = transaction);
    }

    long leaseMillis() {
        return values.leaseMillis;
    }

    long leaseNanos() {
        return Arguments.nanos("the lease", Duration.ofMillis(values.leaseMillis));
    }

    long timeLimitNanos() {
        return values.timeLimit != 0
                ? values.timeLimit
                : Math.max(DEFAULT_TIME_LIMIT, leaseNanos());
    }

    int concurrency() {
        return values.concurrency;
    }

    /** Other workers stay on the caller's thread, whose thread-local state a program may need. */
    boolean needsThreads() {
        return values.timeLimit != 0 || values.concurrency > 1;
    }

    long idleNanos() {
        return values.idle;
    }

    TableOptions transaction() {
        return values.transaction;
    }

    Encoder encodePolicy(Encoder out) {
        return out.varint(values.leaseMillis)
                .varint(values.attempts)
                .varint(values.retryPauseMillis);
    }
}
