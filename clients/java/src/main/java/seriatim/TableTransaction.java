package seriatim;

import java.util.Objects;

/**
 * One attempt of {@link Tables#run}. Its reads see a snapshot and its own writes. A write copies
 * its arguments, does no I/O, and returns this transaction.
 */
public final class TableTransaction extends TableView {
    static final int PUT = 0;
    static final int DELETE = 1;
    static final int ADD = 2;
    static final int SET = 3;
    static final int EMIT = 4;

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
        return write(PUT, table, key, Objects.requireNonNull(value, "the value"), null);
    }

    /** Removes a key, if it exists. */
    public TableTransaction delete(String table, String key) {
        return delete(table, Arguments.key(key));
    }

    /** As {@link #delete(String, String)}. */
    public TableTransaction delete(String table, byte[] key) {
        return write(DELETE, table, key, null, null);
    }

    /**
     * Adds to a counter. Adds do not conflict with each other. Counters need a table of their own.
     */
    public TableTransaction add(String table, String key, long amount) {
        return add(table, Arguments.key(key), amount);
    }

    /** As {@link #add(String, String, long)}. */
    public TableTransaction add(String table, byte[] key, long amount) {
        return write(ADD, table, key, null, amount);
    }

    /** Replaces the value of a counter. */
    public TableTransaction setCounter(String table, String key, long value) {
        return setCounter(table, Arguments.key(key), value);
    }

    /** As {@link #setCounter(String, String, long)}. */
    public TableTransaction setCounter(String table, byte[] key, long value) {
        return write(SET, table, key, null, value);
    }

    /** Puts a message into the feed, if the transaction commits. */
    public TableTransaction emit(String topic, String payload) {
        return emit(topic, Arguments.utf8("the payload", payload));
    }

    /** As {@link #emit(String, String)}. */
    public TableTransaction emit(String topic, byte[] payload) {
        hosted().write(EMIT, topic, null, Objects.requireNonNull(payload, "the payload"), null);
        return this;
    }

    private TableTransaction write(int kind, String table, byte[] key, byte[] value, Long number) {
        hosted().write(kind, table, Arguments.key(key), value, number);
        return this;
    }
}
