package seriatim.adapter;

import seriatim.Batch;
import seriatim.Chain;
import seriatim.CleanBound;
import seriatim.Client;
import seriatim.ClientOptions;
import seriatim.Outcome;
import seriatim.Participant;
import seriatim.SeriatimException;
import seriatim.Snapshot;
import seriatim.TableAttempt;
import seriatim.Tables;
import seriatim.Transaction;
import seriatim.TransactionFunction;
import seriatim.TransactionOptions;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.stream.Stream;

/** Performs each kind of step through the client's public API. */
final class Steps {
    private static final Map<String, Object> NOTHING = Map.of();

    private final Adapter adapter;
    private final Map<String, Object> named = new ConcurrentHashMap<>();

    /** The names of the clients that use futures, and of their chains and transactions. */
    private final Set<String> asynchronous = ConcurrentHashMap.newKeySet();

    /** What the listener of each traced client has recorded. */
    private final Map<String, BlockingQueue<TableAttempt>> attempts = new ConcurrentHashMap<>();

    /** A participant that leaves everything to the driver. */
    private final class Store implements Participant {
        private final String name;
        private final String storeName;

        Store(String name, String storeName) {
            this.name = name;
            this.storeName = storeName;
        }

        @Override
        public String storeName() {
            return storeName;
        }

        @Override
        public void flush(Transaction tx) {
            ask("flush", tx);
        }

        @Override
        public void rollback(Transaction tx) {
            ask("rollback", tx);
        }

        @Override
        public void committed(Transaction tx) {
            ask("committed", tx);
        }

        private void ask(String method, Transaction tx) {
            await(adapter.call(method, tx, Map.of("participant", name)));
        }
    }

    Steps(Adapter adapter) {
        this.adapter = adapter;
    }

    static <T> T await(CompletableFuture<T> answer) {
        try {
            return answer.join();
        } catch (CompletionException e) {
            throw (Results.Failed) e.getCause();
        }
    }

    Map<String, Object> execute(Step step) {
        if (step.text("op").equals("tuple_pack")) {
            return Tuples.pack(step);
        }
        if (step.text("op").equals("tuple_unpack")) {
            return Tuples.unpack(step);
        }
        String subject =
                Stream.of("client", "chain", "tx")
                        .filter(step::has)
                        .map(step::text)
                        .findFirst()
                        .orElseThrow();
        if (step.text("op").equals("connect")) {
            return connect(step);
        }
        if (step.text("op").equals("open_tables") || step.text("op").equals("open_temporary")) {
            return openTables(step);
        }
        if (step.text("op").equals("table_attempts")) {
            List<TableAttempt> recorded = new ArrayList<>();
            attempts.get(subject).drainTo(recorded);
            return Map.of("attempts", Results.map(recorded, Results::of));
        }
        Object target = named.get(subject);
        if (target instanceof Tables) {
            return step.call(
                    false,
                    () -> new TableSteps(adapter, step, name -> (Tables) named.get(name)).execute(),
                    null);
        }
        boolean async = asynchronous.contains(subject);
        if (target instanceof Client client) {
            return ofClient(
                    step,
                    step.has("timeout_ms") ? client.withTimeout(step.millis("timeout_ms")) : client,
                    async);
        }
        if (target instanceof Chain chain) {
            return ofChain(step, chain, async);
        }
        if (target instanceof Transaction transaction) {
            return ofTransaction(step, transaction, async);
        }
        if (step.text("op").equals("visible")) {
            return visible(step, ((Snapshot) target)::isVisible);
        }
        if (step.text("op").equals("invalid")) {
            return Map.of("invalid", ((Snapshot) target).isInvalid(step.unsigned("pointer")));
        }
        named.remove(subject);
        return NOTHING;
    }

    private void name(String name, Object value, boolean async) {
        named.put(name, value);
        if (async) {
            asynchronous.add(name);
        } else {
            asynchronous.remove(name);
        }
    }

    private Map<String, Object> connect(Step step) {
        String addresses = String.join(",", step.texts("addresses"));
        ClientOptions options = clientOptions(step);
        boolean async = step.flag("async");
        name(
                step.text("client"),
                step.call(
                        async,
                        () -> Client.connect(addresses, options),
                        () -> Client.connectAsync(addresses, options)),
                async);
        return NOTHING;
    }

    private Map<String, Object> openTables(Step step) {
        String client = step.text("client");
        ClientOptions options = clientOptions(step);
        if (step.flag("trace")) {
            attempts.put(client, new LinkedBlockingQueue<>());
            options = options.withAttemptListener(attempts.get(client)::add);
        }
        if (step.text("op").equals("open_temporary")) {
            Tables db = Tables.openTemporary(options);
            name(client, db, false);
            return Map.of("address", db.addresses());
        }
        name(client, Tables.open(String.join(",", step.texts("addresses")), options), false);
        return NOTHING;
    }

    private static ClientOptions clientOptions(Step step) {
        ClientOptions options =
                ClientOptions.defaults().withTrustNetwork(step.flag("trust_network"));
        options = step.has("label") ? options.withLabel(step.text("label")) : options;
        options = step.has("timeout_ms") ? options.withTimeout(step.millis("timeout_ms")) : options;
        options =
                step.has("reply_timeout_ms")
                        ? options.withReplyTimeout(step.millis("reply_timeout_ms"))
                        : options;
        options = step.has("token") ? options.withToken(step.text("token")) : options;
        return step.has("ca_file") ? options.withTls(Path.of(step.text("ca_file"))) : options;
    }

    private static TransactionOptions options(Step step) {
        TransactionOptions options =
                TransactionOptions.defaults()
                        .withLong(step.flag("long"))
                        .withDeferred(step.flag("deferred"))
                        .withDetached(step.flag("detached"));
        options = step.has("label") ? options.withLabel(step.text("label")) : options;
        options =
                step.has("lifetime_ms")
                        ? options.withLifetime(step.millis("lifetime_ms"))
                        : options;
        options = step.has("retries") ? options.withRetries(step.number("retries")) : options;
        return step.has("queue")
                ? withKey(step.text("queue"), options::withQueue, options::withQueue)
                : options;
    }

    private static <T> T withKey(String key, Function<String, T> text, Function<byte[], T> binary) {
        return key.startsWith("hex:") ? binary.apply(Step.decode(key)) : text.apply(key);
    }

    private Map<String, Object> ofClient(Step step, Client client, boolean async) {
        String store = step.text("store");
        long id = step.has("pointer") ? step.unsigned("pointer") : 0;
        switch (step.text("op")) {
            case "close" -> {
                client.close();
                return NOTHING;
            }
            case "begin" -> {
                return begun(
                        step,
                        step.call(
                                async,
                                () -> client.begin(options(step)),
                                () -> client.beginAsync(options(step))),
                        async);
            }
            case "run" -> {
                return run(step, client, async);
            }
            case "chain" -> {
                name(
                        step.text("chain"),
                        client.chain(TransactionOptions.defaults().withDeferred(true)),
                        async);
                return NOTHING;
            }
            case "snapshot" -> {
                name(
                        step.text("tx"),
                        step.call(async, client::snapshot, client::snapshotAsync),
                        async);
                return NOTHING;
            }
            case "status" -> {
                return Results.of(
                        step.call(async, () -> client.status(id), () -> client.statusAsync(id)));
            }
            case "settle" -> {
                return Results.of(
                        step.call(async, () -> client.settle(id), () -> client.settleAsync(id)));
            }
            case "timestamps" -> {
                int count = step.number("count");
                return Map.of(
                        "first",
                        Results.unsigned(
                                step.call(
                                        async,
                                        () -> client.timestamps(count),
                                        () -> client.timestampsAsync(count))));
            }
            case "lease_batches" -> {
                List<String> stores = step.texts("stores");
                Duration lease = Duration.ofSeconds(10);
                List<Batch> batches =
                        step.call(
                                async,
                                () -> client.leaseBatches(stores, 64, lease),
                                () -> client.leaseBatchesAsync(stores, 64, lease));
                return Map.of("batches", batches.stream().map(Results::of).toList());
            }
            case "batch_applied" -> {
                return Results.of(
                        step.call(
                                async,
                                () -> client.batchApplied(id),
                                () -> client.batchAppliedAsync(id)));
            }
            case "register_store" -> {
                return Map.of(
                        "new",
                        step.call(
                                async,
                                () -> client.registerStore(store),
                                () -> client.registerStoreAsync(store)));
            }
            case "clean_bound" -> {
                CleanBound bounds = step.call(async, client::cleanBound, client::cleanBoundAsync);
                return Map.of(
                        "clean",
                        Results.unsigned(bounds.clean()),
                        "visibility",
                        Results.unsigned(bounds.visibility()));
            }
            case "store_cleaned" -> {
                long bound = step.unsigned("bound");
                step.perform(
                        async,
                        () -> client.storeCleaned(store, bound),
                        () -> client.storeCleanedAsync(store, bound));
                return NOTHING;
            }
            default -> throw new UnsupportedOperationException(step.text("op"));
        }
    }

    private Map<String, Object> ofChain(Step step, Chain chain, boolean async) {
        if (step.text("op").equals("begin")) {
            return begun(step, step.call(async, chain::begin, chain::beginAsync), async);
        }
        named.remove(step.text("chain"));
        step.perform(async, chain::close, chain::closeAsync);
        return NOTHING;
    }

    private Map<String, Object> begun(Step step, Transaction tx, boolean async) {
        name(step.text("tx"), enlist(step, tx), async);
        return Map.of("pointer", Results.unsigned(tx.id()));
    }

    private Transaction enlist(Step step, Transaction tx) {
        step.texts("participants").forEach(name -> tx.enlist(new Store(name, step.text("store"))));
        step.texts("undo").forEach(name -> tx.onRollback(() -> new Store(name, null).rollback(tx)));
        return tx;
    }

    private Map<String, Object> run(Step step, Client client, boolean async) {
        List<String> names = new CopyOnWriteArrayList<>();
        Function<Transaction, CompletableFuture<Void>> attempt =
                tx -> {
                    String name = "run-" + step.number("id") + "-" + names.size();
                    names.add(name);
                    name(name, enlist(step, tx), async);
                    return adapter.call(
                            "attempt", tx, Map.of("step", step.number("id"), "tx", name));
                };
        boolean wraps = step.flag("commit_and_wrap");
        AtomicInteger wrapped = new AtomicInteger();
        Function<Throwable, RuntimeException> wrap =
                error -> {
                    wrapped.incrementAndGet();
                    return new RuntimeException("the order failed", error);
                };
        TransactionFunction<Void, RuntimeException> blocking =
                tx -> {
                    await(attempt.apply(tx));
                    try {
                        if (wraps) {
                            tx.commit();
                        }
                        return null;
                    } catch (SeriatimException e) {
                        throw wrap.apply(e);
                    }
                };
        Function<Transaction, CompletableFuture<Void>> commit =
                tx ->
                        tx.commitAsync()
                                .handle((_, error) -> {
                                    if (error != null) {
                                        throw wrap.apply(error);
                                    }
                                    return null;
                                });
        Function<Transaction, CompletableFuture<Void>> withFutures =
                wraps ? tx -> attempt.apply(tx).thenCompose(_ -> commit.apply(tx)) : attempt;
        try {
            step.perform(
                    async,
                    () -> client.run(options(step), blocking),
                    () -> client.runAsync(options(step), withFutures));
            return wraps ? Map.of("wrapped", wrapped.get()) : NOTHING;
        } catch (RuntimeException e) {
            step.setOutcome(
                    e instanceof SeriatimException own ? own.outcome() : Outcome.NOT_COMMITTED);
            throw e;
        } finally {
            names.forEach(named::remove);
            names.forEach(asynchronous::remove);
        }
    }

    private Map<String, Object> ofTransaction(Step step, Transaction tx, boolean async) {
        switch (step.text("op")) {
            case "change" -> {
                step.texts("writes").forEach(key -> withKey(key, tx::write, tx::write));
                step.texts("reads").forEach(key -> withKey(key, tx::read, tx::read));
                step.texts("marks").forEach(key -> withKey(key, tx::mark, tx::mark));
                step.texts("adds").forEach(key -> withKey(key, tx::add, tx::add));
                step.texts("check_adds").forEach(key -> withKey(key, tx::checkAdds, tx::checkAdds));
                return NOTHING;
            }
            case "visible" -> {
                return visible(step, tx::isVisible);
            }
            case "pointer" -> {
                return Map.of("pointer", Results.unsigned(tx.writePointer()));
            }
            case "try_record" -> {
                step.call(async, () -> tx.record(step.parts()), () -> tx.recordAsync(step.parts()));
                return NOTHING;
            }
            case "checkpoint" -> {
                return Map.of(
                        "pointer",
                        Results.unsigned(step.call(async, tx::checkpoint, tx::checkpointAsync)));
            }
            default -> {
                try {
                    return finish(step, tx, async);
                } finally {
                    if (!step.flag("keep")) {
                        named.remove(step.text("tx"));
                        asynchronous.remove(step.text("tx"));
                    }
                    if (async) {
                        tx.closeAsync().join();
                    } else {
                        tx.close();
                    }
                    step.setOutcome(tx.outcome());
                }
            }
        }
    }

    /** The last statement in the transaction's scope. */
    private static Map<String, Object> finish(Step step, Transaction tx, boolean async) {
        if (step.has("timeout_ms")) {
            tx.callTimeout(step.millis("timeout_ms"));
        }
        return switch (step.text("op")) {
            case "commit" ->
                    Map.of("csn", Results.unsigned(step.call(async, tx::commit, tx::commitAsync)));
            case "record" -> {
                step.call(async, () -> tx.record(step.parts()), () -> tx.recordAsync(step.parts()));
                yield NOTHING;
            }
            case "abort" -> {
                step.call(async, tx::abort, tx::abortAsync);
                yield NOTHING;
            }
            case "abort_after_rollback" -> {
                step.call(async, tx::abortAfterRollback, tx::abortAfterRollbackAsync);
                yield NOTHING;
            }
            case "invalidate" -> {
                step.call(async, tx::invalidate, tx::invalidateAsync);
                yield NOTHING;
            }
            case "end" -> NOTHING;
            default -> throw new UnsupportedOperationException(step.text("op"));
        };
    }

    private static Map<String, Object> visible(Step step, Predicate<Long> isVisible) {
        return Map.of(
                "visible",
                step.texts("versions").stream()
                        .map(Long::parseUnsignedLong)
                        .map(isVisible::test)
                        .toList());
    }
}
