package seriatim;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;

/**
 * The options of {@link Tables#consume}. Immutable: each {@code with} method returns a changed
 * copy.
 */
public final class ConsumerOptions {
    private static final ConsumerOptions DEFAULTS = new ConsumerOptions(new Values());
    private static final int REBUILT_TABLES_MAX = 256;
    private static final int SKIPS_COPY = 2;
    private static final int WANTS_PIECES = 4;

    /** Reached only through a final field, so options are safe to publish in any way. */
    private static final class Values {
        private FeedFilter filter = FeedFilter.defaults();
        private boolean wantsCopy = true;
        private boolean wantsPieces;
        private long idle = Time.FOREVER;
        private int batch = 128;
        private TableOptions transaction = TableOptions.defaults();
        private List<byte[]> rebuiltTables = List.of();
    }

    private final Values values;

    private ConsumerOptions(Values values) {
        this.values = values;
    }

    /** The whole feed after a first copy, without end, in batches of at most 128 commits. */
    public static ConsumerOptions defaults() {
        return DEFAULTS;
    }

    private ConsumerOptions with(Consumer<Values> change) {
        Values copy = new Values();
        copy.filter = values.filter;
        copy.wantsCopy = values.wantsCopy;
        copy.wantsPieces = values.wantsPieces;
        copy.idle = values.idle;
        copy.batch = values.batch;
        copy.transaction = values.transaction;
        copy.rebuiltTables = values.rebuiltTables;
        change.accept(copy);
        return new ConsumerOptions(copy);
    }

    /** What the consumer gets. It keeps the tables, prefixes and topics of its first start. */
    public ConsumerOptions withFilter(FeedFilter filter) {
        Objects.requireNonNull(filter, "filter");
        return with(copy -> copy.filter = filter);
    }

    /** Whether a new consumer first gets the rows that exist. Otherwise it starts at the end. */
    public ConsumerOptions withCopy(boolean copy) {
        return with(changed -> changed.wantsCopy = copy);
    }

    /**
     * Lets a commit that is too much for one transaction arrive in {@linkplain Commit#piece
     * pieces}. All pieces have the commit's position, and each commits by itself. Otherwise the
     * consumer fails at such a commit with an {@link InvalidRequestException}.
     */
    public ConsumerOptions withPieces(boolean pieces) {
        return with(copy -> copy.wantsPieces = pieces);
    }

    /** Returns once nothing has come for this long; with zero, as soon as it has caught up. */
    public ConsumerOptions withIdle(Duration idle) {
        long nanos = Arguments.nanos("the idle time", idle);
        return with(copy -> copy.idle = nanos);
    }

    /** The most commits, or rows of the first copy, in one transaction. */
    public ConsumerOptions withBatch(int batch) {
        Arguments.require(batch >= 1, "the size of a batch must be at least 1");
        return with(copy -> copy.batch = batch);
    }

    /** The options of each transaction. Their attempts limit the failures in a row. */
    public ConsumerOptions withTransaction(TableOptions transaction) {
        Arguments.require(
                transaction.idempotencyKey() == null && !transaction.hasFingerprint(),
                "a consumer acts once without an idempotency key: leave the key and the fingerprint"
                        + " out");
        Arguments.require(
                transaction.deadlineNanos() == 0,
                "a consumer has no deadline: use withIdle, or interrupt its thread");
        return with(copy -> copy.transaction = transaction);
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
        return with(copy -> copy.rebuiltTables = names);
    }

    List<byte[]> rebuiltTables() {
        return values.rebuiltTables;
    }

    /** Writes the flags and the selectors of a Consume. */
    void encodeFilter(Encoder out) {
        values.filter.encode(
                out, (values.wantsCopy ? 0 : SKIPS_COPY) | (values.wantsPieces ? WANTS_PIECES : 0));
    }

    long idleNanos() {
        return values.idle;
    }

    int batch() {
        return values.batch;
    }

    TableOptions transaction() {
        return values.transaction;
    }
}
