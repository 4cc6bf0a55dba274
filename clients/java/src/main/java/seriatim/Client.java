package seriatim;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;

/**
 * A client of one sequencer. Threads share it and its connection, and none waits for another's
 * reply.
 *
 * <pre>{@code
 * try (Client client = Client.connect("127.0.0.1:7600");
 *         Transaction tx = client.begin()) {
 *     store.put("alice", tx.writePointer(), 10);
 *     tx.write("alice").commit();
 * }
 * }</pre>
 *
 * <p>Every call has a deadline, until which the client reconnects, follows the leader and repeats
 * requests. An interrupt ends a blocking call with a {@link CancelledException}, keeps the thread's
 * interrupt flag, and does not affect other callers. Cancelling the future that a method returned
 * ends its call too. Futures complete on the client's {@linkplain ClientOptions#withExecutor
 * executor}, never on its I/O thread.
 */
public final class Client implements AutoCloseable {
    private final Engine engine;
    private final HotKeys hotKeys;
    private final long timeout;
    private final Requests requests;

    private Client(Engine engine, HotKeys hotKeys, long timeout) {
        this.engine = engine;
        this.hotKeys = hotKeys;
        this.timeout = timeout;
        requests = new Requests(engine, timeout);
    }

    private static Client start(String addresses, ClientOptions options) {
        Arguments.require(
                Objects.requireNonNull(options, "options").attemptListener() == null,
                "the listener for attempts is for Tables: leave it out");
        return new Client(Engine.start(addresses, options), new HotKeys(), options.timeout());
    }

    /** Connects with the default options. */
    public static Client connect(String addresses) {
        return connect(addresses, ClientOptions.defaults());
    }

    /**
     * Returns a client once a server has answered.
     *
     * @param addresses {@code host:port}, {@code unix:PATH} or a path with a slash. For a cluster,
     *     its members' addresses, separated by commas
     */
    public static Client connect(String addresses, ClientOptions options) {
        Client client = start(addresses, options);
        try {
            client.ping();
            return client;
        } catch (RuntimeException | Error e) {
            client.close();
            throw e;
        }
    }

    /** As {@link #connect(String)}, without blocking. */
    public static CompletableFuture<Client> connectAsync(String addresses) {
        return connectAsync(addresses, ClientOptions.defaults());
    }

    /** As {@link #connect(String, ClientOptions)}, without blocking. */
    public static CompletableFuture<Client> connectAsync(String addresses, ClientOptions options) {
        Client client = start(addresses, options);
        CompletableFuture<Client> connected = client.pingAsync().thenApply(_ -> client);
        connected.whenComplete((result, _) -> {
            if (result != client) { // Also if the future's holder has completed it.
                client.close();
            }
        });
        return connected;
    }

    /**
     * A view of this client whose calls, transactions and chains have another deadline. It shares
     * the connection and needs no closing; closing it closes this client.
     */
    public Client withTimeout(Duration timeout) {
        return new Client(engine, hotKeys, Arguments.positiveNanos("the timeout", timeout));
    }

    /** Begins a transaction with the default options. */
    public Transaction begin() {
        return beginning(TransactionOptions.defaults()).await();
    }

    /** As {@link #begin()}, without blocking. */
    public CompletableFuture<Transaction> beginAsync() {
        return beginning(TransactionOptions.defaults()).start();
    }

    /** Begins a transaction. */
    public Transaction begin(TransactionOptions options) {
        return beginning(withoutRetries(options)).await();
    }

    /** As {@link #begin(TransactionOptions)}, without blocking. */
    public CompletableFuture<Transaction> beginAsync(TransactionOptions options) {
        return beginning(withoutRetries(options)).start();
    }

    private static TransactionOptions withoutRetries(TransactionOptions options) {
        Arguments.require(
                !Objects.requireNonNull(options, "options").hasRetries(),
                "a transaction from begin is not retried: call run, or leave withRetries out");
        return options;
    }

    /**
     * Runs a function in a transaction, commits unless the function has ended it, and returns the
     * function's result.
     *
     * <p>After a retryable error, also as the cause of another, it rolls back and runs the function
     * again, by default at most 10 times. After a conflict it waits in the key's queue instead of
     * pausing. So does every first attempt while this function's transactions keep changing that
     * key. A transaction that may have committed is never run again.
     *
     * @throws E the function's own exception, unchanged, after the rollback
     * @throws SeriatimException whose outcome is that of the last attempt; see {@link
     *     FunctionException}
     */
    public <T, E extends Exception> T run(TransactionFunction<T, E> function) throws E {
        return run(TransactionOptions.defaults(), function);
    }

    /** As {@link #run(TransactionFunction)}, with options. */
    public <T, E extends Exception> T run(
            TransactionOptions options, TransactionFunction<T, E> function) throws E {
        return attempts(options, function, this::beginning).run(function);
    }

    /**
     * As {@link #run(TransactionFunction)}, without blocking. It commits when the function's stage
     * completes. If the future is cancelled, the last attempt may still have committed: check its
     * {@link Transaction#outcome}.
     */
    public <T> CompletableFuture<T> runAsync(
            Function<Transaction, ? extends CompletionStage<T>> function) {
        return runAsync(TransactionOptions.defaults(), function);
    }

    /** As {@link #runAsync(Function)}, with options. */
    public <T> CompletableFuture<T> runAsync(
            TransactionOptions options,
            Function<Transaction, ? extends CompletionStage<T>> function) {
        return new AsyncRun<T>(attempts(options, function, this::beginning), function).start();
    }

    /** A chain of back-to-back transactions, each of which takes one round trip. */
    public Chain chain() {
        return chain(TransactionOptions.defaults());
    }

    /** A chain whose transactions have these options. They cannot be long or detached. */
    public Chain chain(TransactionOptions options) {
        return new Chain(this, options);
    }

    /**
     * A current snapshot for reads outside a transaction. It is valid for 60 s with the server's
     * default settings.
     */
    public Snapshot snapshot() {
        return requests.snapshot().await();
    }

    /** As {@link #snapshot}, without blocking. */
    public CompletableFuture<Snapshot> snapshotAsync() {
        return requests.snapshot().start();
    }

    /**
     * Allocates {@code count} consecutive timestamps, unique and increasing, and returns the first.
     * They must not be used as versions.
     */
    public long timestamps(int count) {
        return requests.timestamps(count).await();
    }

    /** As {@link #timestamps}, without blocking. */
    public CompletableFuture<Long> timestampsAsync(int count) {
        return requests.timestamps(count).start();
    }

    /** The status of the transaction with this {@link Transaction#id}. */
    public Status status(long id) {
        return requests.status(id).await();
    }

    /** As {@link #status}, without blocking. */
    public CompletableFuture<Status> statusAsync(long id) {
        return requests.status(id).start();
    }

    /**
     * Makes an unknown outcome final, and returns the status. An open transaction becomes invalid,
     * so it cannot commit. If the call fails, the outcome of its error is unknown.
     */
    public Status settle(long id) {
        return requests.settle(id).await();
    }

    /** As {@link #settle}, without blocking. */
    public CompletableFuture<Status> settleAsync(long id) {
        return requests.settle(id).start();
    }

    /**
     * Ends a transaction, and returns its final status. The ID does not show whether a write is
     * left in a store, so the transaction becomes invalid.
     */
    public Status abort(long id) {
        return requests.abort(id).await();
    }

    /** As {@link #abort}, without blocking. */
    public CompletableFuture<Status> abortAsync(long id) {
        return requests.abort(id).start();
    }

    /**
     * As {@link #abort}, for a caller who has removed all writes of the transaction. A write that
     * remains in a store becomes visible.
     */
    public Status abortAfterRollback(long id) {
        return requests.abortAfterRollback(id).await();
    }

    /** As {@link #abortAfterRollback}, without blocking. */
    public CompletableFuture<Status> abortAfterRollbackAsync(long id) {
        return requests.abortAfterRollback(id).start();
    }

    /**
     * Ends a transaction, and keeps its writes invisible. Returns false if it had ended already.
     */
    public boolean invalidate(long id) {
        return requests.invalidate(id).await();
    }

    /** As {@link #invalidate}, without blocking. */
    public CompletableFuture<Boolean> invalidateAsync(long id) {
        return requests.invalidate(id).start();
    }

    /** Returns when a server has answered. */
    public void ping() {
        requests.ping().await();
    }

    /** As {@link #ping}, without blocking. */
    public CompletableFuture<Void> pingAsync() {
        return requests.ping().start();
    }

    /** The server's identity and counters. */
    public ServerState state() {
        return requests.state().await();
    }

    /** As {@link #state}, without blocking. */
    public CompletableFuture<ServerState> stateAsync() {
        return requests.state().start();
    }

    /**
     * Makes the server keep invalid transactions until this store has cleaned them. Returns false
     * if it was registered already. A client that has registered one store, here or through a
     * participant, must register every store that it writes to.
     */
    public boolean registerStore(String name) {
        return requests.registerStore(name).await();
    }

    /** As {@link #registerStore}, without blocking. */
    public CompletableFuture<Boolean> registerStoreAsync(String name) {
        return requests.registerStore(name).start();
    }

    /** The bounds up to which a store may clean, with a snapshot taken after this call. */
    public CleanBound cleanBound() {
        return requests.cleanBound().await();
    }

    /** As {@link #cleanBound}, without blocking. */
    public CompletableFuture<CleanBound> cleanBoundAsync() {
        return requests.cleanBound().start();
    }

    /** Reports that the store has durably removed the invalid versions up to this bound. */
    public void storeCleaned(String name, long bound) {
        requests.storeCleaned(name, bound).await();
    }

    /** As {@link #storeCleaned}, without blocking. */
    public CompletableFuture<Void> storeCleanedAsync(String name, long bound) {
        return requests.storeCleaned(name, bound).start();
    }

    /**
     * Leases at most {@code count} unfinished batches that write to any of these stores. Stop
     * applying them when the lease ends, counted from before this call.
     */
    public List<Batch> leaseBatches(Collection<String> stores, int count, Duration lease) {
        return requests.leaseBatches(stores, count, lease).await();
    }

    /** As {@link #leaseBatches}, without blocking. */
    public CompletableFuture<List<Batch>> leaseBatchesAsync(
            Collection<String> stores, int count, Duration lease) {
        return requests.leaseBatches(stores, count, lease).start();
    }

    /**
     * Reports that all parts of a batch are durable in their stores, which commits it.
     *
     * @throws IllegalArgumentException if a lease of this client has left out an unapplied part
     */
    public Status batchApplied(long id) {
        return requests.wholeBatchApplied(id).await();
    }

    /** As {@link #batchApplied(long)}, without blocking. */
    public CompletableFuture<Status> batchAppliedAsync(long id) {
        return requests.wholeBatchApplied(id).start();
    }

    /**
     * Reports that these parts are durable in their stores. The last part commits the batch. An
     * empty collection only releases the lease.
     */
    public Status batchApplied(long id, Collection<Batch.Part> parts) {
        return requests.batchApplied(id, Requests.mask(parts)).await();
    }

    /** As {@link #batchApplied(long, Collection)}, without blocking. */
    public CompletableFuture<Status> batchAppliedAsync(long id, Collection<Batch.Part> parts) {
        return requests.batchApplied(id, Requests.mask(parts)).start();
    }

    /**
     * Releases a batch that could not be applied, to be offered again later. If its writes are
     * {@code undecodable}, it is quarantined.
     */
    public Status batchFailed(long id, boolean undecodable) {
        return requests.batchFailed(id, undecodable).await();
    }

    /** As {@link #batchFailed}, without blocking. */
    public CompletableFuture<Status> batchFailedAsync(long id, boolean undecodable) {
        return requests.batchFailed(id, undecodable).start();
    }

    /**
     * Closes the connection, and fails the calls in progress; a commit that was sent has an unknown
     * outcome. It waits at most 250 ms for aborts that are on their way. The server ends open
     * transactions after its grace period.
     */
    @Override
    public void close() {
        engine.close();
    }

    Engine engine() {
        return engine;
    }

    long timeout() {
        return timeout;
    }

    private Operation<Transaction> beginning(TransactionOptions options) {
        return beginning(
                new BeginCall(engine, timeout, Objects.requireNonNull(options, "options"), false),
                options,
                null);
    }

    Operation<Transaction> beginning(BeginCall call, TransactionOptions options, Chain chain) {
        return new Operation<>(
                        call, () -> new Transaction(engine, timeout, options, call.result(), chain))
                .ifUnwanted(Transaction::closeAsync);
    }

    Attempts attempts(
            TransactionOptions options,
            Object function,
            Function<TransactionOptions, Operation<Transaction>> begin) {
        return new Attempts(
                engine,
                hotKeys,
                Objects.requireNonNull(function, "function").getClass(),
                options,
                begin);
    }

    @Override
    public String toString() {
        return "Client[" + engine + "]";
    }
}
