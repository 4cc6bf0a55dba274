package seriatim;

import java.time.Duration;
import java.util.Objects;

/**
 * One attempt of {@link Tables#run}. Its reads see a snapshot and its own writes. The write of a
 * key, a message or a job copies its arguments, does no I/O, and returns this transaction.
 */
public final class TableTransaction extends TableView {
    private static final int RESULT_BYTES_MAX = 64 << 10;

    TableTransaction(HostedTransaction hosted) {
        super(hosted);
    }

    /** Sets the value of a key. The first write to a table creates the table. */
    public TableTransaction put(String table, String key, String value) {
        return put(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #put(String, String, String)}. */
    public TableTransaction put(String table, String key, byte[] value) {
        return put(table, Arguments.key(key), value);
    }

    /** As {@link #put(String, String, String)}. */
    public TableTransaction put(String table, byte[] key, byte[] value) {
        return write(Write.PUT, table, key, Objects.requireNonNull(value, "the value"), null);
    }

    /** As {@link #put(String, String, String)}. */
    public TableTransaction put(String table, Tuple key, String value) {
        return put(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #put(String, String, String)}. */
    public TableTransaction put(String table, Tuple key, byte[] value) {
        return put(table, Arguments.key(key), value);
    }

    /** Sets a value that expires this long after the write has reached the server. */
    public TableTransaction put(String table, String key, String value, Duration timeToLive) {
        return put(table, key, Arguments.utf8("the value", value), timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public TableTransaction put(String table, String key, byte[] value, Duration timeToLive) {
        return put(table, Arguments.key(key), value, timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public TableTransaction put(String table, Tuple key, String value, Duration timeToLive) {
        return put(table, key, Arguments.utf8("the value", value), timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public TableTransaction put(String table, Tuple key, byte[] value, Duration timeToLive) {
        return put(table, Arguments.key(key), value, timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public TableTransaction put(String table, byte[] key, byte[] value, Duration timeToLive) {
        long millis = Arguments.timeToLiveMillis(timeToLive);
        return write(
                Write.PUT_EXPIRING, table, key, Objects.requireNonNull(value, "the value"), millis);
    }

    /** Removes a key, if it exists. */
    public TableTransaction delete(String table, String key) {
        return delete(table, Arguments.key(key));
    }

    /** As {@link #delete(String, String)}. */
    public TableTransaction delete(String table, byte[] key) {
        return write(Write.DELETE, table, key, null, null);
    }

    /** As {@link #delete(String, String)}. */
    public TableTransaction delete(String table, Tuple key) {
        return delete(table, Arguments.key(key));
    }

    /**
     * Removes the keys of a range that this transaction sees, and returns their number. The range
     * needs a prefix, a start or an end. An empty prefix is refused, and an empty start is no
     * bound, so that a missing input cannot delete the table.
     */
    public long deleteRange(Range range) {
        Objects.requireNonNull(range, "the range").requireBoundToDelete();
        return hosted().deleteRange(range);
    }

    /**
     * Adds to a counter. Adds do not conflict with each other. Counters need a table of their own.
     */
    public TableTransaction add(String table, String key, long amount) {
        return add(table, Arguments.key(key), amount);
    }

    /** As {@link #add(String, String, long)}. */
    public TableTransaction add(String table, byte[] key, long amount) {
        return write(Write.ADD, table, key, null, amount);
    }

    /** As {@link #add(String, String, long)}. */
    public TableTransaction add(String table, Tuple key, long amount) {
        return add(table, Arguments.key(key), amount);
    }

    /**
     * Adds to a counter, on the {@linkplain #insert(String, String, String) condition} that its
     * total is then within the bounds.
     */
    public TableTransaction add(String table, String key, long amount, Bounds bounds) {
        return add(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #add(String, String, long, Bounds)}. */
    public TableTransaction add(String table, Tuple key, long amount, Bounds bounds) {
        return add(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #add(String, String, long, Bounds)}. */
    public TableTransaction add(String table, byte[] key, long amount, Bounds bounds) {
        return write(
                Write.ADD_WITHIN,
                table,
                key,
                Objects.requireNonNull(bounds, "the bounds").encoded(),
                amount);
    }

    /** Adds to a counter. After the commit, the result has the counter's total after this add. */
    public PendingNumber addAndGet(String table, String key, long amount) {
        return addAndGet(table, key, amount, Bounds.NONE);
    }

    /** As {@link #addAndGet(String, String, long)}. */
    public PendingNumber addAndGet(String table, Tuple key, long amount) {
        return addAndGet(table, key, amount, Bounds.NONE);
    }

    /** As {@link #addAndGet(String, String, long)}. */
    public PendingNumber addAndGet(String table, byte[] key, long amount) {
        return addAndGet(table, key, amount, Bounds.NONE);
    }

    /** As {@link #addAndGet(String, String, long)}, if the total is then within the bounds. */
    public PendingNumber addAndGet(String table, String key, long amount, Bounds bounds) {
        return addAndGet(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #addAndGet(String, String, long, Bounds)}. */
    public PendingNumber addAndGet(String table, Tuple key, long amount, Bounds bounds) {
        return addAndGet(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #addAndGet(String, String, long, Bounds)}. */
    public PendingNumber addAndGet(String table, byte[] key, long amount, Bounds bounds) {
        byte[] encoded = Objects.requireNonNull(bounds, "the bounds").encoded();
        return hosted().writeForNumber(
                        Write.ADD_AND_GET, table, Arguments.key(key), encoded, amount);
    }

    /**
     * Puts a value under a new key: the prefix, with a number as a further element. The numbers of
     * a table grow in the order of commits, with gaps.
     *
     * <p>The key exists only from the commit on, so this transaction does not see it. The result
     * then has the number.
     */
    public PendingNumber append(String table, Tuple prefix, String value) {
        return append(table, prefix, Arguments.utf8("the value", value));
    }

    /** As {@link #append(String, Tuple, String)}. */
    public PendingNumber append(String table, Tuple prefix, byte[] value) {
        Objects.requireNonNull(value, "the value");
        return hosted().writeForNumber(Write.APPEND, table, Arguments.key(prefix), value, null);
    }

    /**
     * Sets the value of a key that must be absent.
     *
     * <p>This is a condition, which the server decides at the commit, against the newest state and
     * this transaction's earlier writes. If one does not hold, the run writes nothing and throws a
     * {@link ConditionFailedException}.
     */
    public TableTransaction insert(String table, String key, String value) {
        return insert(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #insert(String, String, String)}. */
    public TableTransaction insert(String table, String key, byte[] value) {
        return insert(table, Arguments.key(key), value);
    }

    /** As {@link #insert(String, String, String)}. */
    public TableTransaction insert(String table, Tuple key, String value) {
        return insert(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #insert(String, String, String)}. */
    public TableTransaction insert(String table, Tuple key, byte[] value) {
        return insert(table, Arguments.key(key), value);
    }

    /** As {@link #insert(String, String, String)}. */
    public TableTransaction insert(String table, byte[] key, byte[] value) {
        return write(Write.INSERT, table, key, Objects.requireNonNull(value, "the value"), null);
    }

    /**
     * Makes it a {@linkplain #insert(String, String, String) condition} that a key has this value.
     * With a put after it, this is a compare-and-set.
     */
    public TableTransaction expect(String table, String key, String value) {
        return expect(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #expect(String, String, String)}. */
    public TableTransaction expect(String table, String key, byte[] value) {
        return expect(table, Arguments.key(key), value);
    }

    /** As {@link #expect(String, String, String)}. */
    public TableTransaction expect(String table, Tuple key, String value) {
        return expect(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #expect(String, String, String)}. */
    public TableTransaction expect(String table, Tuple key, byte[] value) {
        return expect(table, Arguments.key(key), value);
    }

    /** As {@link #expect(String, String, String)}. */
    public TableTransaction expect(String table, byte[] key, byte[] value) {
        return write(
                Write.EXPECT, table, key, Objects.requireNonNull(value, "the value"), Write.VALUE);
    }

    /**
     * Makes it a {@linkplain #insert(String, String, String) condition} that a key has no value.
     */
    public TableTransaction expectAbsent(String table, String key) {
        return expectAbsent(table, Arguments.key(key));
    }

    /** As {@link #expectAbsent(String, String)}. */
    public TableTransaction expectAbsent(String table, Tuple key) {
        return expectAbsent(table, Arguments.key(key));
    }

    /** As {@link #expectAbsent(String, String)}. */
    public TableTransaction expectAbsent(String table, byte[] key) {
        return write(Write.EXPECT, table, key, null, Write.ABSENT);
    }

    /**
     * Makes it a {@linkplain #insert(String, String, String) condition} that a key has any value.
     */
    public TableTransaction expectPresent(String table, String key) {
        return expectPresent(table, Arguments.key(key));
    }

    /** As {@link #expectPresent(String, String)}. */
    public TableTransaction expectPresent(String table, Tuple key) {
        return expectPresent(table, Arguments.key(key));
    }

    /** As {@link #expectPresent(String, String)}. */
    public TableTransaction expectPresent(String table, byte[] key) {
        return write(Write.EXPECT, table, key, null, Write.PRESENT);
    }

    /** Replaces the value of a counter. */
    public TableTransaction setCounter(String table, String key, long value) {
        return setCounter(table, Arguments.key(key), value);
    }

    /** As {@link #setCounter(String, String, long)}. */
    public TableTransaction setCounter(String table, byte[] key, long value) {
        return write(Write.SET, table, key, null, value);
    }

    /** As {@link #setCounter(String, String, long)}. */
    public TableTransaction setCounter(String table, Tuple key, long value) {
        return setCounter(table, Arguments.key(key), value);
    }

    /** Puts a message into the feed, if the transaction commits. */
    public TableTransaction emit(String topic, String payload) {
        return emit(topic, Arguments.utf8("the payload", payload));
    }

    /** As {@link #emit(String, String)}. */
    public TableTransaction emit(String topic, byte[] payload) {
        hosted().write(
                        Write.EMIT,
                        topic,
                        null,
                        Objects.requireNonNull(payload, "the payload"),
                        null);
        return this;
    }

    /** Adds a job to a queue, if the transaction commits. {@link Tables#work} performs the job. */
    public TableTransaction enqueue(String queue, String payload) {
        return enqueue(queue, payload, Duration.ZERO);
    }

    /** As {@link #enqueue(String, String)}. */
    public TableTransaction enqueue(String queue, byte[] payload) {
        return enqueue(queue, payload, Duration.ZERO);
    }

    /** Adds a job that is due this long after the write has reached the server. */
    public TableTransaction enqueue(String queue, String payload, Duration delay) {
        return enqueue(queue, Arguments.utf8("the payload", payload), delay);
    }

    /** As {@link #enqueue(String, String, Duration)}. */
    public TableTransaction enqueue(String queue, byte[] payload, Duration delay) {
        enqueueJob(queue, payload, delay);
        return this;
    }

    /** As {@link #enqueue(String, String)}, and returns the job's ID. */
    public String enqueueJob(String queue, String payload) {
        return enqueueJob(queue, payload, Duration.ZERO);
    }

    /** As {@link #enqueueJob(String, String)}. */
    public String enqueueJob(String queue, byte[] payload) {
        return enqueueJob(queue, payload, Duration.ZERO);
    }

    /** As {@link #enqueue(String, String, Duration)}, and returns the job's ID. */
    public String enqueueJob(String queue, String payload, Duration delay) {
        return enqueueJob(queue, Arguments.utf8("the payload", payload), delay);
    }

    /** As {@link #enqueueJob(String, String, Duration)}. */
    public String enqueueJob(String queue, byte[] payload, Duration delay) {
        return enqueueAs(JobIds.next(), queue, payload, delay);
    }

    String enqueueAs(String id, String queue, byte[] payload, Duration delay) {
        long millis = Arguments.millis("the delay", delay);
        Objects.requireNonNull(payload, "the payload");
        hosted().write(Write.ENQUEUE, queue, Arguments.jobId(id), payload, millis);
        return id;
    }

    /**
     * Removes a job in any state, and returns whether it existed. The result of a running job is
     * then not saved. This call is a round trip.
     */
    public boolean cancelJob(String queue, String id) {
        return hosted().changeJob(StepCall.CANCEL, queue, Arguments.jobId(id));
    }

    /**
     * Moves a job that is given up back to its queue, where it starts with attempt 1. Returns
     * whether there was such a job. This call is a round trip.
     */
    public boolean retryJob(String queue, String id) {
        return hosted().changeJob(StepCall.RETRY, queue, Arguments.jobId(id));
    }

    /**
     * Stores a result of at most 64 KiB with the run's {@linkplain
     * TableOptions#withIdempotencyKey(String) idempotency key}. A later run with that key finds the
     * result in its {@link AlreadyCommittedException}.
     */
    public TableTransaction setResult(String result) {
        return setResult(Arguments.utf8("the result", result));
    }

    /** As {@link #setResult(String)}. */
    public TableTransaction setResult(byte[] result) {
        Arguments.require(
                Objects.requireNonNull(result, "the result").length <= RESULT_BYTES_MAX,
                "a result may have at most 64 KiB: put it into a table, and pass its key");
        hosted().claim(result);
        return this;
    }

    private TableTransaction write(int kind, String table, byte[] key, byte[] value, Long number) {
        hosted().write(kind, table, Arguments.key(key), value, number);
        return this;
    }
}
