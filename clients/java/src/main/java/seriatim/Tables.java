package seriatim;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * The tables of one database, through {@code seriatim tables serve}. Platform and virtual threads
 * share it and its connection.
 *
 * <pre>{@code
 * try (Tables db = Tables.open("127.0.0.1:7650")) {
 *     db.run(tx -> tx.put("orders", "17", "paid").add("totals", "orders", 1));
 * }
 * }</pre>
 *
 * <p>Each of its own reads sees a new snapshot. Deadlines and interrupts are as for a {@link
 * Client}.
 */
public final class Tables extends TableReader implements AutoCloseable {
    private final Engine engine;
    private final long timeout;
    private final AtomicLong runs;

    private interface Attempt<T, E extends Exception> {
        T apply(HostedTransaction tx, boolean isRetry) throws E;
    }

    private Tables(Engine engine, long timeout, AtomicLong runs) {
        this.engine = engine;
        this.timeout = timeout;
        this.runs = runs;
    }

    /** Connects with the default options. */
    public static Tables open(String addresses) {
        return open(addresses, ClientOptions.defaults());
    }

    /**
     * Returns once a table server has answered.
     *
     * @param addresses those of the database's table servers, as for {@link Client#connect(String,
     *     ClientOptions)}
     */
    public static Tables open(String addresses, ClientOptions options) {
        Engine engine =
                Engine.start(addresses, Objects.requireNonNull(options, "options").forTables());
        try {
            new Requests(engine, options.timeout()).ping().await();
            return new Tables(engine, options.timeout(), new AtomicLong());
        } catch (RuntimeException | Error e) {
            engine.close();
            throw e;
        }
    }

    /**
     * A view whose requests have another deadline. It shares the connection and needs no closing;
     * closing it closes this client.
     */
    public Tables withTimeout(Duration timeout) {
        return new Tables(engine, Arguments.positiveNanos("the timeout", timeout), runs);
    }

    /**
     * Runs a function in a transaction, commits, and returns the function's result. After a
     * conflict or a lost transaction, also as the cause of another error, it runs the function
     * again. A transaction that may have committed is never run again.
     *
     * @throws E the function's own exception, unchanged; nothing was written
     * @throws SeriatimException whose outcome is that of the last attempt; see {@link
     *     FunctionException}
     */
    public <T, E extends Exception> T run(TableFunction<T, E> function) throws E {
        return run(TableOptions.defaults(), function);
    }

    /** As {@link #run(TableFunction)}, with options. */
    public <T, E extends Exception> T run(TableOptions options, TableFunction<T, E> function)
            throws E {
        int site = Objects.requireNonNull(function, "function").getClass().hashCode();
        return retry(
                Objects.requireNonNull(options, "options"),
                runs.incrementAndGet(),
                site,
                (tx, isRetry) -> attempt(tx, isRetry, function));
    }

    private static <T, E extends Exception> T attempt(
            HostedTransaction tx, boolean isRetry, TableFunction<T, E> function) throws E {
        T result;
        try {
            result = function.apply(new TableTransaction(tx));
        } catch (SeriatimException e) {
            // The caller would take another transaction's outcome for that of this one.
            throw e.outcome() == Outcome.NOT_COMMITTED
                    ? e
                    : new FunctionException(Outcome.NOT_COMMITTED, e);
        }
        Arguments.require(
                !(result instanceof Future || result instanceof CompletionStage),
                "the function returned a future, so nothing was committed: wait for it in the"
                        + " function");
        tx.commit(isRetry);
        tx.close();
        return result;
    }

    @Override
    List<byte[]> read(String table, List<byte[]> keys) {
        return retry(
                TableOptions.defaults(),
                0,
                0,
                (tx, isRetry) -> {
                    List<byte[]> values = tx.get(table, keys, true);
                    tx.close();
                    return values;
                });
    }

    /** A read-only view of all tables as they are now, for at most 30 s. Close it after use. */
    public TableSnapshot snapshot() {
        return snapshot(TableOptions.defaults());
    }

    /** As {@link #snapshot()}, with a lifetime of at most 24 h. */
    public TableSnapshot snapshot(Duration lifetime) {
        return snapshot(TableOptions.defaults().withLifetime(lifetime));
    }

    private TableSnapshot snapshot(TableOptions options) {
        return retry(
                options,
                0,
                0,
                (tx, isRetry) -> {
                    tx.use(tx::sendWrites);
                    return new TableSnapshot(tx);
                });
    }

    /** Closes the transaction of each attempt that fails. */
    private <T, E extends Exception> T retry(
            TableOptions options, long run, int site, Attempt<T, E> attempt) throws E {
        for (int earlier = 0; !engine.isClosed(); earlier++) {
            HostedTransaction tx = new HostedTransaction(engine, timeout, options, run, site);
            try {
                return attempt.apply(tx, earlier > 0);
            } catch (Throwable e) {
                tx.close();
                TableCall<?> failed = tx.sourceOf(e);
                if (failed == null
                        || !failed.allowsAttempt()
                        || earlier + 1 == options.attempts()) {
                    throw e;
                }
                pause(failed.pauseBeforeAttempt(earlier));
            }
        }
        throw UnavailableException.closed();
    }

    private static void pause(long nanos) {
        try {
            TimeUnit.NANOSECONDS.sleep(nanos);
        } catch (InterruptedException e) {
            throw CancelledException.afterInterrupt();
        }
    }

    /** Follows the feed from its end. Without a holder, the feed keeps commits only briefly. */
    public Follower follow() {
        return follow(null, null);
    }

    /** Follows the feed from where this holder has acknowledged; a new one starts at the end. */
    public Follower follow(String holder) {
        return follow(Arguments.holder(holder), null);
    }

    /**
     * Follows the feed.
     *
     * @param holder the name under which the feed keeps unacknowledged commits, or null
     * @param after the position to resume from, or null
     */
    public Follower follow(String holder, String after) {
        return new Follower(engine, timeout, holder == null ? "" : Arguments.holder(holder))
                .open(after);
    }

    /** Lets the feed drop the commits that it keeps for a holder. */
    public void removeHolder(String holder) {
        new Follower(engine, timeout, Arguments.holder(holder)).removeHolder();
    }

    /** The tables of the database. */
    public List<TableInfo> tables() {
        return new TableCall<>(engine, timeout, Op.TABLES, out -> {}, in -> in.each(TableInfo::new))
                .perform();
    }

    /**
     * Makes an {@linkplain UnknownOutcomeException#id unknown outcome} final, and returns whether
     * the transaction has committed. If the call fails, the outcome of its error is unknown.
     */
    public boolean settle(long id) {
        Arguments.require(id != 0, "no transaction has the ID 0");
        try {
            new StepCall<>(engine, timeout, id, new Encoder(1).u8(StepCall.SETTLE), Decoder::varint)
                    .perform();
            return true;
        } catch (LostException e) {
            return false;
        } catch (SeriatimException e) {
            throw Decision.inDoubt(id, e);
        }
    }

    /**
     * Closes the connection, which aborts its transactions, and fails the calls in progress. A
     * commit that was sent has an unknown outcome.
     */
    @Override
    public void close() {
        engine.close();
    }

    @Override
    public String toString() {
        return "Tables[" + engine + "]";
    }
}
