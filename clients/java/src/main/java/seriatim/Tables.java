package seriatim;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Supplier;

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
 *
 * <p>Inside the function of a transaction on the same database, each call that reads or writes
 * throws {@link IllegalArgumentException}, unless it is {@linkplain TableOptions#withIndependent
 * independent}.
 */
public final class Tables extends TableReader implements AutoCloseable {
    private static final int CREATE = 0;
    private static final int EMPTY = 1;
    private static final int DROP = 2;
    private static final int DEFAULT_FAILED_JOBS = 1000;

    private final Engine engine;
    private final TableRunner runner;
    private final Workers workers;

    /** The server that ends with this client, or null. */
    private final TemporaryServer temporary;

    private final long timeout;
    private final TableOptions defaults;

    private Tables(Engine engine, TemporaryServer temporary) {
        this.engine = engine;
        this.temporary = temporary;
        runner = new TableRunner(engine);
        workers = new Workers(engine.threads());
        timeout = engine.options().timeout();
        defaults = TableOptions.defaults();
    }

    private Tables(Tables original, long timeout, TableOptions defaults) {
        engine = original.engine;
        temporary = original.temporary;
        runner = original.runner;
        workers = original.workers;
        this.timeout = timeout;
        this.defaults = defaults;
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
        return open(addresses, options, null);
    }

    /**
     * For tests: starts a table server with an empty database, and connects to it. {@link #close}
     * stops the server, which then removes its data. The program is {@code $SERIATIM_BIN}, or else
     * {@code seriatim} from the {@code PATH}.
     */
    public static Tables openTemporary() {
        return openTemporary(ClientOptions.defaults());
    }

    /** As {@link #openTemporary()}, with options. */
    public static Tables openTemporary(ClientOptions options) {
        TemporaryServer server = TemporaryServer.start();
        try {
            return open(server.address(), options, server);
        } catch (RuntimeException | Error e) {
            server.stop();
            throw e;
        }
    }

    private static Tables open(String addresses, ClientOptions options, TemporaryServer temporary) {
        Arguments.require(
                Objects.requireNonNull(options, "options").executor() == null,
                "all calls of Tables block, so it has no use for an executor: leave it out");
        Engine engine = Engine.start(addresses, options.forTables());
        try {
            new Requests(engine, options.timeout()).ping().await();
            return new Tables(engine, temporary);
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
        return new Tables(this, Arguments.positiveNanos("the timeout", timeout), defaults);
    }

    /**
     * A view, like that of {@link #withTimeout}, whose single writes, calls that manage tables, and
     * runs without options of their own have these options. A run with options of its own takes
     * only the idempotency key, the fingerprint and the deadline, unless its options set them. The
     * view's reads take only the attempts and the deadline, and its snapshots only the attempts. If
     * the view is independent, all its calls are.
     *
     * <pre>{@code
     * db.withOptions(TableOptions.defaults().withIdempotencyKey(requestId)).add("likes", "17", 1);
     * }</pre>
     */
    public Tables withOptions(TableOptions options) {
        return new Tables(this, timeout, Objects.requireNonNull(options, "options"));
    }

    /** The addresses of its table servers, in the form that {@link #open(String)} takes. */
    public String addresses() {
        return engine.toString();
    }

    /**
     * Runs a function in a serializable transaction, commits, and returns the function's result.
     * After a conflict or a lost transaction, also as the cause of another error, it runs the
     * function again. A transaction that may have committed is never run again.
     *
     * @throws E the function's own exception, unchanged; nothing was written
     * @throws SeriatimException whose outcome is that of the last attempt; see {@link
     *     FunctionException}
     */
    public <T, E extends Exception> T run(TableFunction<T, E> function) throws E {
        return run(defaults, function);
    }

    /** As {@link #run(TableFunction)}, with options. */
    public <T, E extends Exception> T run(TableOptions options, TableFunction<T, E> function)
            throws E {
        return run(options, function, false).result();
    }

    /** As {@link #run(TableFunction)}, and also returns the commit's position in the feed. */
    public <T, E extends Exception> Done<T> commit(TableFunction<T, E> function) throws E {
        return commit(defaults, function);
    }

    /** As {@link #commit(TableFunction)}, with options. */
    public <T, E extends Exception> Done<T> commit(
            TableOptions options, TableFunction<T, E> function) throws E {
        return run(options, function, true);
    }

    private <T, E extends Exception> Done<T> run(
            TableOptions options, TableFunction<T, E> function, boolean wantsPosition) throws E {
        Objects.requireNonNull(function, "function");
        refuseNested("run", Objects.requireNonNull(options, "options"));
        TableOptions all = options.inheritingFrom(defaults);
        Arguments.require(
                all.idempotencyKey() != null || !all.hasFingerprint(),
                "a fingerprint has no effect without an idempotency key: pass"
                        + " TableOptions.withIdempotencyKey too");
        return runner.run(timeout, all, function, wantsPosition);
    }

    private void refuseNested(String call, TableOptions options) {
        if (!options.isIndependent() && !defaults.isIndependent()) {
            runner.nesting().refuse(call);
        }
    }

    /** Sets the value of a key, in a transaction of its own. */
    public void put(String table, String key, String value) {
        put(table, Arguments.key(key), Arguments.utf8("the value", value));
    }

    /** As {@link #put(String, String, String)}. */
    public void put(String table, String key, byte[] value) {
        put(table, Arguments.key(key), value);
    }

    /** As {@link #put(String, String, String)}. */
    public void put(String table, Tuple key, String value) {
        put(table, Arguments.key(key), Arguments.utf8("the value", value));
    }

    /** As {@link #put(String, String, String)}. */
    public void put(String table, Tuple key, byte[] value) {
        put(table, Arguments.key(key), value);
    }

    /** As {@link #put(String, String, String)}. */
    public void put(String table, byte[] key, byte[] value) {
        Objects.requireNonNull(value, "the value");
        write(
                "put",
                Write.single(Write.PUT, table, key, value, null),
                tx -> tx.put(table, key, value));
    }

    /** Sets a value that expires after a time, in a transaction of its own. */
    public void put(String table, String key, String value, Duration timeToLive) {
        put(table, Arguments.key(key), Arguments.utf8("the value", value), timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public void put(String table, String key, byte[] value, Duration timeToLive) {
        put(table, Arguments.key(key), value, timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public void put(String table, Tuple key, String value, Duration timeToLive) {
        put(table, Arguments.key(key), Arguments.utf8("the value", value), timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public void put(String table, Tuple key, byte[] value, Duration timeToLive) {
        put(table, Arguments.key(key), value, timeToLive);
    }

    /** As {@link #put(String, String, String, Duration)}. */
    public void put(String table, byte[] key, byte[] value, Duration timeToLive) {
        Objects.requireNonNull(value, "the value");
        long millis = Arguments.timeToLiveMillis(timeToLive);
        write(
                "put",
                Write.single(Write.PUT_EXPIRING, table, key, value, millis),
                tx -> tx.put(table, key, value, timeToLive));
    }

    /** Removes a key, if it exists, in a transaction of its own. */
    public void delete(String table, String key) {
        delete(table, Arguments.key(key));
    }

    /** As {@link #delete(String, String)}. */
    public void delete(String table, Tuple key) {
        delete(table, Arguments.key(key));
    }

    /** As {@link #delete(String, String)}. */
    public void delete(String table, byte[] key) {
        write(
                "delete",
                Write.single(Write.DELETE, table, key, null, null),
                tx -> tx.delete(table, key));
    }

    /** Adds to a counter, in a transaction of its own. */
    public void add(String table, String key, long amount) {
        add(table, Arguments.key(key), amount);
    }

    /** As {@link #add(String, String, long)}. */
    public void add(String table, Tuple key, long amount) {
        add(table, Arguments.key(key), amount);
    }

    /** As {@link #add(String, String, long)}. */
    public void add(String table, byte[] key, long amount) {
        write(
                "add",
                Write.single(Write.ADD, table, key, null, amount),
                tx -> tx.add(table, key, amount));
    }

    /** Adds to a counter in a transaction of its own, if its total is then within the bounds. */
    public void add(String table, String key, long amount, Bounds bounds) {
        add(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #add(String, String, long, Bounds)}. */
    public void add(String table, Tuple key, long amount, Bounds bounds) {
        add(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #add(String, String, long, Bounds)}. */
    public void add(String table, byte[] key, long amount, Bounds bounds) {
        write(
                "add",
                Write.single(
                        Write.ADD_WITHIN,
                        table,
                        key,
                        Objects.requireNonNull(bounds, "the bounds").encoded(),
                        amount),
                tx -> tx.add(table, key, amount, bounds));
    }

    /** Adds to a counter in a transaction of its own, and returns the total. */
    public long addAndGet(String table, String key, long amount) {
        return addAndGet(table, key, amount, Bounds.NONE);
    }

    /** As {@link #addAndGet(String, String, long)}. */
    public long addAndGet(String table, Tuple key, long amount) {
        return addAndGet(table, key, amount, Bounds.NONE);
    }

    /** As {@link #addAndGet(String, String, long)}. */
    public long addAndGet(String table, byte[] key, long amount) {
        return addAndGet(table, key, amount, Bounds.NONE);
    }

    /** As {@link #addAndGet(String, String, long)}, if the total is then within the bounds. */
    public long addAndGet(String table, String key, long amount, Bounds bounds) {
        return addAndGet(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #addAndGet(String, String, long, Bounds)}. */
    public long addAndGet(String table, Tuple key, long amount, Bounds bounds) {
        return addAndGet(table, Arguments.key(key), amount, bounds);
    }

    /** As {@link #addAndGet(String, String, long, Bounds)}. */
    public long addAndGet(String table, byte[] key, long amount, Bounds bounds) {
        byte[] encoded = Objects.requireNonNull(bounds, "the bounds").encoded();
        Supplier<Encoder> encoding = Write.single(Write.ADD_AND_GET, table, key, encoded, amount);
        return write("addAndGet", encoding, tx -> tx.addAndGet(table, key, amount, bounds)).get();
    }

    /**
     * As {@link TableTransaction#append(String, Tuple, String)}, in a transaction of its own.
     * Returns the number in the new key.
     */
    public long append(String table, Tuple prefix, String value) {
        return append(table, prefix, Arguments.utf8("the value", value));
    }

    /** As {@link #append(String, Tuple, String)}. */
    public long append(String table, Tuple prefix, byte[] value) {
        Objects.requireNonNull(value, "the value");
        Supplier<Encoder> encoding =
                Write.single(Write.APPEND, table, Arguments.key(prefix), value, null);
        return write("append", encoding, tx -> tx.append(table, prefix, value)).get();
    }

    /** Sets the value of a key in a transaction of its own, if the key is absent. */
    public void insert(String table, String key, String value) {
        insert(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #insert(String, String, String)}. */
    public void insert(String table, String key, byte[] value) {
        insert(table, Arguments.key(key), value);
    }

    /** As {@link #insert(String, String, String)}. */
    public void insert(String table, Tuple key, String value) {
        insert(table, key, Arguments.utf8("the value", value));
    }

    /** As {@link #insert(String, String, String)}. */
    public void insert(String table, Tuple key, byte[] value) {
        insert(table, Arguments.key(key), value);
    }

    /** As {@link #insert(String, String, String)}. */
    public void insert(String table, byte[] key, byte[] value) {
        write(
                "insert",
                Write.single(
                        Write.INSERT, table, key, Objects.requireNonNull(value, "the value"), null),
                tx -> tx.insert(table, key, value));
    }

    /** Adds a job to a queue, in a transaction of its own. */
    public void enqueue(String queue, String payload) {
        enqueue(queue, payload, Duration.ZERO);
    }

    /** As {@link #enqueue(String, String)}. */
    public void enqueue(String queue, byte[] payload) {
        enqueue(queue, payload, Duration.ZERO);
    }

    /** Adds a job that is due after a delay, in a transaction of its own. */
    public void enqueue(String queue, String payload, Duration delay) {
        enqueue(queue, Arguments.utf8("the payload", payload), delay);
    }

    /** As {@link #enqueue(String, String, Duration)}. */
    public void enqueue(String queue, byte[] payload, Duration delay) {
        enqueueJob(queue, payload, delay);
    }

    /**
     * As {@link #enqueue(String, String)}, and returns the job's ID. With an idempotency key, a
     * repeated call finds the first job's ID as the result of its {@link
     * AlreadyCommittedException}.
     */
    public String enqueueJob(String queue, String payload) {
        return enqueueJob(queue, payload, Duration.ZERO);
    }

    /** As {@link #enqueueJob(String, String)}. */
    public String enqueueJob(String queue, byte[] payload) {
        return enqueueJob(queue, payload, Duration.ZERO);
    }

    /** As {@link #enqueueJob(String, String)}, for a job that is due after a delay. */
    public String enqueueJob(String queue, String payload, Duration delay) {
        return enqueueJob(queue, Arguments.utf8("the payload", payload), delay);
    }

    /** As {@link #enqueueJob(String, String, Duration)}. */
    public String enqueueJob(String queue, byte[] payload, Duration delay) {
        // The fingerprint is computed before the function runs and checks its arguments.
        byte[] name = Arguments.table(queue);
        Objects.requireNonNull(payload, "the payload");
        long millis = Arguments.millis("the delay", delay);
        String id = JobIds.next();
        return withOptions(defaults.withFirstResult(Arguments.jobId(id)))
                .write(
                        "enqueue",
                        () -> Write.encode(Write.ENQUEUE_WITHOUT_ID, name, null, payload, millis),
                        tx -> tx.enqueueAs(id, queue, payload, delay));
    }

    /** As {@link TableTransaction#cancelJob}, in a transaction of its own. */
    public boolean cancelJob(String queue, String id) {
        return write(
                "cancelJob",
                () -> HostedTransaction.jobAction(StepCall.CANCEL, queue, Arguments.jobId(id)),
                tx -> tx.cancelJob(queue, id));
    }

    /** As {@link TableTransaction#retryJob}, in a transaction of its own. */
    public boolean retryJob(String queue, String id) {
        return write(
                "retryJob",
                () -> HostedTransaction.jobAction(StepCall.RETRY, queue, Arguments.jobId(id)),
                tx -> tx.retryJob(queue, id));
    }

    /** As {@link #failedJobs(String, int)}, for the first 1 000 jobs. */
    public List<FailedJob> failedJobs(String queue) {
        return failedJobs(queue, DEFAULT_FAILED_JOBS);
    }

    /**
     * The jobs of a queue that are given up, in the order of their last attempts. A long list comes
     * from several snapshots.
     *
     * @param limit the most jobs, or {@link Integer#MAX_VALUE} for all
     */
    public List<FailedJob> failedJobs(String queue, int limit) {
        byte[] name = Arguments.table(queue);
        Arguments.require(limit >= 0, "the limit must not be negative");
        List<FailedJob> jobs = new ArrayList<>();
        byte[] cursor = new byte[0];
        while (jobs.size() < limit) {
            Encoder action = new Encoder().u8(StepCall.FAILED).sized(name).sized(cursor);
            action.varint(Math.min(limit - jobs.size(), HostedTransaction.ITEMS_MAX));
            FailedJob.Part part =
                    perform("failedJobs", (tx, _) -> tx.readOnce(action, FailedJob.Part::new));
            jobs.addAll(part.jobs());
            cursor = part.cursor();
            if (cursor.length == 0) {
                break;
            }
        }
        return jobs;
    }

    /** Runs a write whose encoding identifies it for an idempotency key. */
    private <T> T write(
            String call, Supplier<Encoder> encoding, TableFunction<T, RuntimeException> function) {
        refuseNested(call, defaults);
        Arguments.require(
                !defaults.hasFingerprint(),
                "the arguments of a single write identify its request: leave the fingerprint out");
        TableOptions options =
                defaults.idempotencyKey() == null ? defaults : defaults.ofWrite(encoding.get());
        return runner.run(timeout, options, function, false).result();
    }

    /** Creates a table of ordinary values. Returns false if it exists already. */
    public boolean createTable(String name) {
        return createTable(name, TableKind.values());
    }

    /**
     * Creates a table. Returns false if it exists already with this kind.
     *
     * @throws InvalidRequestException if it exists with another kind
     */
    public boolean createTable(String name, TableKind kind) {
        return manage("createTable", kind.encode(management(CREATE, name)));
    }

    /** Removes all rows of a table at once, and keeps its kind. Returns false if there is none. */
    public boolean emptyTable(String name) {
        return manage("emptyTable", management(EMPTY, name));
    }

    /** Removes a table with all its rows at once. Returns false if there is none. */
    public boolean dropTable(String name) {
        return manage("dropTable", management(DROP, name));
    }

    private static Encoder management(int change, String table) {
        return new Encoder().u8(StepCall.MANAGE).u8(change).sized(Arguments.table(table));
    }

    private boolean manage(String call, Encoder action) {
        refuseNested(call, defaults);
        Arguments.require(
                defaults.idempotencyKey() == null,
                call + " cannot have an idempotency key: leave the key out");
        return run(tx -> tx.hosted().writeAtServer(action, Decoder::flag));
    }

    @Override
    <T> T perform(String call, Reading<T> reading) {
        refuseNested(call, defaults);
        return runner.read(
                timeout,
                defaults.onlyLimits(),
                tx -> {
                    T result = reading.apply(tx, true);
                    tx.close();
                    return result;
                });
    }

    /** All entries of a range, from one snapshot. For a large range, scan a {@link #snapshot()}. */
    public List<TableEntry> scan(Range range) {
        return resultOf("scan", Read.scan(range));
    }

    /** All keys of a range, from one snapshot. */
    public List<TableKey> keys(Range range) {
        return resultOf("keys", Read.keys(range));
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
        refuseNested("snapshot", defaults);
        return runner.read(
                timeout,
                options.withSerializable(false).withAttempts(defaults.attempts()),
                tx -> {
                    tx.use(tx::sendWrites);
                    return new TableSnapshot(tx);
                });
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
        return follow(holder, after, FeedFilter.defaults());
    }

    /** As {@link #follow(String, String)}, for a part of the feed. */
    public Follower follow(String holder, String after, FeedFilter filter) {
        Objects.requireNonNull(filter, "filter");
        refuseNested("follow", defaults);
        String name = holder == null ? "" : Arguments.holder(holder);
        return new Follower(engine, timeout, name, filter).open(after);
    }

    /** Lets the feed drop the commits that it keeps for a holder. Its consumer starts over. */
    public void removeHolder(String holder) {
        refuseNested("removeHolder", defaults);
        new Follower(engine, timeout, Arguments.holder(holder), FeedFilter.defaults())
                .removeHolder();
    }

    /** As {@link #consume(String, ConsumerOptions, ConsumerFunction)}, with the default options. */
    public <E extends Exception> void consume(String name, ConsumerFunction<E> function) throws E {
        consume(name, ConsumerOptions.defaults(), function);
    }

    /**
     * Calls a function for each commit in the feed, in a transaction that also stores the
     * consumer's position. So the function's writes take effect exactly once, even if the process
     * crashes, or if several processes consume under one name. A new consumer first gets the rows
     * that exist, and no consumer gets its own commits.
     *
     * <p>It returns when this client is closed, or {@linkplain ConsumerOptions#withIdle the feed is
     * idle}. It waits for a server that is unreachable.
     *
     * @param name the name of the consumer and of its holder: 1 to 55 bytes
     * @throws E the function's own exception; the next call gets the same commit again
     * @throws CancelledException if the thread is interrupted
     */
    public <E extends Exception> void consume(
            String name, ConsumerOptions options, ConsumerFunction<E> function) throws E {
        Objects.requireNonNull(function, "function");
        refuseNested("consume", options.transaction());
        new ConsumerLoop<>(engine, runner, timeout, Arguments.consumer(name), options, function)
                .run();
    }

    /** As {@link #work(String, JobAction, WorkerOptions)}, with the default options. */
    public void work(String queue, JobAction perform) {
        work(queue, perform, WorkerOptions.defaults());
    }

    /**
     * As {@link #work(String, JobFunction, SaveFunction, WorkerOptions)}, without a result to save.
     */
    public void work(String queue, JobAction perform, WorkerOptions options) {
        Objects.requireNonNull(perform, "perform");
        JobFunction<Void> function =
                job -> {
                    perform.perform(job);
                    return null;
                };
        work(new WorkPlan<>(queue, function, null, options, timeout));
    }

    /**
     * As {@link #work(String, JobFunction, SaveFunction, WorkerOptions)}, with the default options.
     */
    public <T> void work(String queue, JobFunction<T> perform, SaveFunction<? super T> save) {
        work(queue, perform, save, WorkerOptions.defaults());
    }

    /**
     * Takes the due jobs of a queue. It calls {@code perform} outside any transaction, and then
     * {@code save} in the transaction that removes the job. If either throws an exception, the
     * worker logs it and goes on, and the job runs again after a pause. Both run on this thread,
     * unless the options have a time limit or a concurrency above 1.
     *
     * <p>It returns after {@link #stopWorkers} or {@link #close}, or when {@linkplain
     * WorkerOptions#withIdle the queue is idle}. However it ends, it first waits for its running
     * jobs, and saves those that succeed. It waits for a server that is unreachable.
     *
     * @throws CancelledException if the thread is interrupted, which also interrupts {@code
     *     perform}
     * @throws SeriatimException if the server refuses to give jobs, such as for a missing right
     */
    public <T> void work(
            String queue,
            JobFunction<T> perform,
            SaveFunction<? super T> save,
            WorkerOptions options) {
        work(
                new WorkPlan<>(
                        queue, perform, Objects.requireNonNull(save, "save"), options, timeout));
    }

    private void work(WorkPlan<?> plan) {
        refuseNested("work", plan.options().transaction());
        if (engine.isClosed()) {
            throw UnavailableException.closed();
        }
        workers.run(new WorkerLoop<>(workers, runner, temporary == null, plan));
    }

    /**
     * Makes every {@code work} call of this client, now or later, take no further job, finish and
     * save its running jobs, and return. It does not wait, so {@code perform} may call it too.
     */
    public void stopWorkers() {
        workers.stop();
    }

    /**
     * Waits for the running {@code work} calls of this client, and returns whether all have ended
     * within the wait. A shutdown hook calls it after {@link #stopWorkers}.
     */
    public boolean awaitWorkers(Duration wait) {
        return workers.await(Time.now() + Arguments.nanos("the wait", wait));
    }

    /**
     * Returns the value of a key, as text, as soon as it differs from the value that the caller has
     * seen. After the wait it returns the unchanged value.
     *
     * @param seen the result of an earlier read or wait, which is empty for an absent key
     * @param wait the longest wait, or null for no limit
     */
    public Optional<String> waitForChange(
            String table, String key, Optional<String> seen, Duration wait) {
        return waitForChangeBytes(table, key, bytesOf(seen), wait).map(Text::of);
    }

    /** As {@link #waitForChange(String, String, Optional, Duration)}. */
    public Optional<String> waitForChange(
            String table, Tuple key, Optional<String> seen, Duration wait) {
        return waitForChangeBytes(table, key, bytesOf(seen), wait).map(Text::of);
    }

    private static Optional<byte[]> bytesOf(Optional<String> seen) {
        return seen.map(text -> Arguments.utf8("the value", text));
    }

    /** As {@link #waitForChange(String, String, Optional, Duration)}, with bytes. */
    public Optional<byte[]> waitForChangeBytes(
            String table, String key, Optional<byte[]> seen, Duration wait) {
        return waitForChangeBytes(table, Arguments.key(key), seen, wait);
    }

    /** As {@link #waitForChange(String, String, Optional, Duration)}, with bytes. */
    public Optional<byte[]> waitForChangeBytes(
            String table, Tuple key, Optional<byte[]> seen, Duration wait) {
        return waitForChangeBytes(table, Arguments.key(key), seen, wait);
    }

    /** As {@link #waitForChange(String, String, Optional, Duration)}, with bytes. */
    public Optional<byte[]> waitForChangeBytes(
            String table, byte[] key, Optional<byte[]> seen, Duration wait) {
        refuseNested("waitForChange", defaults);
        long until = wait == null ? Time.NEVER : Time.now() + Arguments.nanos("the wait", wait);
        return Optional.ofNullable(
                WatchCall.awaitChange(
                        engine, timeout, table, Arguments.key(key), seen.orElse(null), until));
    }

    /** The tables of the database. */
    public List<TableInfo> tables() {
        refuseNested("tables", defaults);
        return new TableCall<>(engine, timeout, Op.TABLES, _ -> {}, in -> in.each(TableInfo::new))
                .perform();
    }

    /**
     * Makes an {@linkplain UnknownOutcomeException#id unknown outcome} final, and returns whether
     * the transaction has committed. If the call fails, the outcome of its error is unknown.
     */
    public boolean settle(long id) {
        Arguments.require(id != 0, "no transaction has the ID 0");
        try {
            Encoder action = new Encoder(1).u8(StepCall.SETTLE);
            new StepCall<>(engine, timeout, Op.TRANSACTION, id, action, Decoder::varint).perform();
            return true;
        } catch (LostException _) {
            return false;
        } catch (SeriatimException e) {
            throw Decision.inDoubt(id, e);
        }
    }

    /**
     * Closes the connection, which aborts its transactions, and fails the calls in progress. A
     * commit that was sent has an unknown outcome. Consumers and workers return, and the server of
     * {@link #openTemporary()} stops. A worker first saves its running jobs over a new connection.
     */
    @Override
    public void close() {
        workers.stop();
        engine.close();
        if (temporary != null) {
            temporary.stop();
        }
    }

    @Override
    public String toString() {
        return "Tables[" + engine + "]";
    }
}
