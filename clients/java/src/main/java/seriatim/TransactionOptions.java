package seriatim;

import java.time.Duration;
import java.util.concurrent.TimeUnit;

/** The options of a transaction. Immutable: each {@code with} method returns a changed copy. */
public final class TransactionOptions {
    /** The server's default for a long transaction, in nanoseconds. */
    static final long LONG_LIFETIME = TimeUnit.HOURS.toNanos(24);

    private static final int LONG = 1;
    private static final int DEFERRED = 2;
    private static final int DETACHED = 4;
    private static final int LIFETIME = 8;
    private static final int BASE = 16;
    private static final int LABEL = 32;
    private static final int DEFAULT_RETRIES = 10;
    private static final TransactionOptions DEFAULTS = new TransactionOptions(0, 0, "", null, null);

    private final int flags;
    private final long lifetimeMillis;
    private final String label;
    private final Long queue;

    /** Null for the default. */
    private final Integer retries;

    private final Priority priority;

    private TransactionOptions(
            int flags, long lifetimeMillis, String label, Long queue, Integer retries) {
        this(flags, lifetimeMillis, label, queue, retries, null);
    }

    private TransactionOptions(
            int flags,
            long lifetimeMillis,
            String label,
            Long queue,
            Integer retries,
            Priority priority) {
        this.priority = priority;
        this.flags = flags;
        this.lifetimeMillis = lifetimeMillis;
        this.label = label;
        this.queue = queue;
        this.retries = retries;
    }

    /** A short transaction with the client's label and the server's default lifetime. */
    public static TransactionOptions defaults() {
        return DEFAULTS;
    }

    /** The label that conflicts report, instead of the client's. */
    public TransactionOptions withLabel(String label) {
        return new TransactionOptions(
                flags | LABEL, lifetimeMillis, Arguments.label(label), queue, retries);
    }

    /**
     * The time until the server ends the transaction: by default 30 s, or 24 h for a long one. Zero
     * means never, and is only for long ones.
     */
    public TransactionOptions withLifetime(Duration lifetime) {
        return new TransactionOptions(
                flags | LIFETIME,
                Arguments.millis("the lifetime", lifetime),
                label,
                queue,
                retries);
    }

    /** A long transaction declares no keys, and has no conflict detection. */
    public TransactionOptions withLong(boolean isLong) {
        return withFlag(LONG, isLong);
    }

    /** A deferred transaction promises to write to no store before its commit or record. */
    public TransactionOptions withDeferred(boolean deferred) {
        return withFlag(DEFERRED, deferred);
    }

    /** A detached transaction outlives its client's connection. */
    public TransactionOptions withDetached(boolean detached) {
        return withFlag(DETACHED, detached);
    }

    /**
     * Waits in a hot key's queue: the transaction begins once the one queued before it has ended.
     * It waits at most 5 s, and at most half of each of its lifetime, the call's timeout and the
     * reply timeout.
     */
    public TransactionOptions withQueue(String key) {
        return withQueueId(ChangeSet.id(key));
    }

    /** As {@link #withQueue(String)}. */
    public TransactionOptions withQueue(byte[] key) {
        return withQueueId(Xxh3.hash(key));
    }

    /** As {@link #withQueue(String)}, for a {@linkplain ConflictException#changeId change ID}. */
    public TransactionOptions withQueueId(long changeId) {
        return new TransactionOptions(flags, lifetimeMillis, label, changeId, retries);
    }

    /** How often {@code run} repeats a transaction after its first attempt. The default is 10. */
    public TransactionOptions withRetries(int retries) {
        Arguments.require(retries >= 0, "the number of retries must not be negative");
        return new TransactionOptions(flags, lifetimeMillis, label, queue, retries);
    }

    /** For a queued attempt of {@code run}. */
    TransactionOptions withPriority(long changeId, Priority wanted) {
        return new TransactionOptions(flags, lifetimeMillis, label, changeId, retries, wanted);
    }

    /** The priority, or null. */
    Priority priority() {
        return priority;
    }

    private TransactionOptions withFlag(int flag, boolean set) {
        return new TransactionOptions(
                set ? flags | flag : flags & ~flag, lifetimeMillis, label, queue, retries);
    }

    boolean isLong() {
        return (flags & LONG) != 0;
    }

    boolean isDeferred() {
        return (flags & DEFERRED) != 0;
    }

    boolean isDetached() {
        return (flags & DETACHED) != 0;
    }

    /** The change ID of the queue, or null. */
    Long queue() {
        return queue;
    }

    int retries() {
        return hasRetries() ? retries : DEFAULT_RETRIES;
    }

    boolean hasRetries() {
        return retries != null;
    }

    /** The lifetime that the server applies, with its defaults. */
    long lifetimeNanos() {
        if ((flags & LIFETIME) == 0) {
            return isLong() ? LONG_LIFETIME : TimeUnit.SECONDS.toNanos(30);
        }
        long nanos = TimeUnit.MILLISECONDS.toNanos(lifetimeMillis);
        return nanos == 0 ? Time.FOREVER : Math.min(nanos, Time.FOREVER);
    }

    /** The limit in nanoseconds, or half the lifetime if that is less. */
    long atMostHalfLifetime(long limit) {
        return lifetimeMillis == 0
                ? limit
                : Math.min(limit, TimeUnit.MILLISECONDS.toNanos(lifetimeMillis) / 2);
    }

    /** Whether one Begin request can serve both. */
    boolean beginsLike(TransactionOptions other) {
        return queue == null
                && other.queue == null
                && flags == other.flags
                && lifetimeMillis == other.lifetimeMillis
                && label.equals(other.label);
    }

    void encode(Encoder out, int count, View base) {
        out.u8(base == null ? flags : flags | BASE).varint(count);
        if ((flags & LIFETIME) != 0) {
            out.varint(lifetimeMillis);
        }
        if (base != null) {
            base.encodeAsBase(out);
        }
        if ((flags & LABEL) != 0) {
            out.text(label);
        }
    }

    @Override
    public String toString() {
        return "TransactionOptions[label="
                + label
                + ", lifetime="
                + ((flags & LIFETIME) == 0 ? "default" : Duration.ofMillis(lifetimeMillis))
                + ", long="
                + isLong()
                + ", deferred="
                + isDeferred()
                + ", detached="
                + isDetached()
                + ", queued="
                + (queue != null)
                + ", retries="
                + retries()
                + "]";
    }
}
