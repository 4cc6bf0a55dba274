package seriatim;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/**
 * The options of {@link Tables#consume}. Immutable: each {@code with} method returns a changed
 * copy.
 */
public final class ConsumerOptions {
    private static final ConsumerOptions DEFAULTS =
            new ConsumerOptions(
                    FeedFilter.defaults(),
                    true,
                    Time.FOREVER,
                    128,
                    TableOptions.defaults(),
                    List.of());
    private static final int REBUILT_TABLES_MAX = 256;

    private final FeedFilter filter;
    private final boolean copy;
    private final long idle;
    private final int batch;
    private final TableOptions transaction;
    private final List<byte[]> rebuiltTables;

    private ConsumerOptions(
            FeedFilter filter,
            boolean copy,
            long idle,
            int batch,
            TableOptions transaction,
            List<byte[]> rebuiltTables) {
        this.filter = filter;
        this.copy = copy;
        this.idle = idle;
        this.batch = batch;
        this.transaction = transaction;
        this.rebuiltTables = rebuiltTables;
    }

    /** The whole feed after a first copy, without end, in batches of at most 128 commits. */
    public static ConsumerOptions defaults() {
        return DEFAULTS;
    }

    /** What the consumer gets. It keeps the tables, prefixes and topics of its first start. */
    public ConsumerOptions withFilter(FeedFilter filter) {
        Objects.requireNonNull(filter, "filter");
        return new ConsumerOptions(filter, copy, idle, batch, transaction, rebuiltTables);
    }

    /** Whether a new consumer first gets the rows that exist. Otherwise it starts at the end. */
    public ConsumerOptions withCopy(boolean copy) {
        return new ConsumerOptions(filter, copy, idle, batch, transaction, rebuiltTables);
    }

    /** Returns once nothing has come for this long; with zero, as soon as it has caught up. */
    public ConsumerOptions withIdle(Duration idle) {
        long nanos = Arguments.nanos("the idle time", idle);
        return new ConsumerOptions(filter, copy, nanos, batch, transaction, rebuiltTables);
    }

    /** The most commits, or rows of the first copy, in one transaction. */
    public ConsumerOptions withBatch(int batch) {
        Arguments.require(batch >= 1, "the size of a batch must be at least 1");
        return new ConsumerOptions(filter, copy, idle, batch, transaction, rebuiltTables);
    }

    /** The options of each transaction. Their attempts limit the failures in a row. */
    public ConsumerOptions withTransaction(TableOptions transaction) {
        Arguments.require(
                transaction.idempotencyKey() == null,
                "a consumer acts once without an idempotency key: leave the key out");
        Arguments.require(
                transaction.deadlineNanos() == 0,
                "a consumer has no deadline: use withIdle, or interrupt its thread");
        return new ConsumerOptions(filter, copy, idle, batch, transaction, rebuiltTables);
    }

    /**
     * Names 1 to 256 tables that hold nothing but this consumer's effects. If the feed cannot go
     * on, the server empties these tables, and the consumer starts over with a first copy instead
     * of failing. A new consumer is refused while one of these tables has rows.
     */
    public ConsumerOptions withRebuilds(String... tables) {
        Arguments.require(
                tables.length > 0,
                "the list of rebuilt tables is empty: name a table, or leave it out");
        Arguments.require(
                tables.length <= REBUILT_TABLES_MAX,
                "a consumer may rebuild at most 256 tables: split it into several consumers");
        List<byte[]> names = new ArrayList<>(tables.length);
        for (String table : tables) {
            names.add(Arguments.table(table));
        }
        return new ConsumerOptions(filter, copy, idle, batch, transaction, names);
    }

    List<byte[]> rebuiltTables() {
        return rebuiltTables;
    }

    FeedFilter filter() {
        return filter;
    }

    boolean wantsCopy() {
        return copy;
    }

    long idleNanos() {
        return idle;
    }

    int batch() {
        return batch;
    }

    TableOptions transaction() {
        return transaction;
    }
}
