package seriatim.adapter;

import seriatim.Bounds;
import seriatim.Commit;
import seriatim.ConsumerOptions;
import seriatim.Done;
import seriatim.FailedJob;
import seriatim.Follower;
import seriatim.Job;
import seriatim.Outcome;
import seriatim.PendingNumber;
import seriatim.Range;
import seriatim.SeriatimException;
import seriatim.TableEntry;
import seriatim.TableFunction;
import seriatim.TableInfo;
import seriatim.TableKind;
import seriatim.TableOptions;
import seriatim.TableSnapshot;
import seriatim.TableTransaction;
import seriatim.TableView;
import seriatim.Tables;
import seriatim.Tuple;
import seriatim.WorkerOptions;

import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.function.Function;

/** Performs one step on tables, with the operations that it takes. */
final class TableSteps {
    private static final Map<Integer, PendingNumber> PENDING_NUMBERS = new ConcurrentHashMap<>();

    private final Adapter adapter;
    private final Step step;
    private final Function<String, Tables> clients;
    private final Tables db;
    private Iterator<TableEntry> entries;

    TableSteps(Adapter adapter, Step step, Function<String, Tables> clients) {
        this.adapter = adapter;
        this.step = step;
        this.clients = clients;
        Tables client = clients.apply(step.text("client"));
        db = step.has("timeout_ms") ? client.withTimeout(step.millis("timeout_ms")) : client;
    }

    Map<String, Object> execute() {
        switch (step.text("op")) {
            case "close" -> {
                db.close();
                return Map.of();
            }
            case "table_run" -> {
                return run();
            }
            case "table_call" -> {
                return call(step.inner("do"));
            }
            case "table_snapshot" -> {
                try (TableSnapshot view =
                        step.has("lifetime_ms")
                                ? db.snapshot(step.millis("lifetime_ms"))
                                : db.snapshot()) {
                    return operate(Map.of(), op -> read(view, op));
                }
            }
            case "table_follow" -> {
                Follower follower =
                        db.follow(step.text("holder"), step.text("after"), TableFeed.filter(step));
                return operate(Map.of(), op -> follow(follower, op));
            }
            case "table_consume" -> {
                return consume();
            }
            case "table_work" -> {
                return work();
            }
            case "table_get" -> {
                return TableReads.getMany(db, step);
            }
            case "table_settle" -> {
                return Map.of("committed", db.settle(step.unsigned("pointer")));
            }
            case "table_list" -> {
                return Map.of("tables", Results.map(db.tables(), TableSteps::table));
            }
            case "table_remove_holder" -> {
                db.removeHolder(step.text("holder"));
                return Map.of();
            }
            default -> throw new UnsupportedOperationException(step.text("op"));
        }
    }

    private static Map<String, Object> table(TableInfo table) {
        Map<String, Object> result = new HashMap<>();
        result.put("name", table.name());
        result.put("counters", table.hasCounters());
        result.put("time_to_live_ms", table.timeToLive().map(Duration::toMillis).orElse(null));
        return result;
    }

    private static TableOptions options(Step from) {
        TableOptions options = TableOptions.defaults().withIndependent(from.flag("independent"));
        if (from.has("serializable")) {
            options = options.withSerializable(from.flag("serializable"));
        }
        if (from.has("fingerprint")) {
            options = options.withFingerprint(Step.decode(from.text("fingerprint")));
        }
        options = from.has("label") ? options.withLabel(from.text("label")) : options;
        options = from.has("attempts") ? options.withAttempts(from.number("attempts")) : options;
        if (from.has("lifetime_ms")) {
            options = options.withLifetime(from.millis("lifetime_ms"));
        }
        if (from.has("deadline_ms")) {
            options = options.withDeadline(from.millis("deadline_ms"));
        }
        if (from.has("idempotency_key")) {
            options =
                    from.key("idempotency_key")
                            .apply(
                                    options::withIdempotencyKey,
                                    options::withIdempotencyKey,
                                    options::withIdempotencyKey);
        }
        return options;
    }

    private Map<String, Object> run() {
        step.setOutcome(Outcome.NOT_COMMITTED);
        TableFunction<Map<String, Object>, RuntimeException> function =
                tx -> operate(Map.of(), op -> write(tx, op));
        try {
            return step.flag("done")
                    ? done(db.commit(options(step), function))
                    : db.run(options(step), function);
        } catch (SeriatimException e) {
            step.setOutcome(e.outcome());
            throw e;
        }
    }

    private static Map<String, Object> done(Done<?> done) {
        Map<String, Object> result = new HashMap<>();
        result.put("position", done.position().orElse(null));
        result.put("pointer", Results.unsigned(done.id()));
        result.put("attempts", done.attempts());
        return result;
    }

    private Map<String, Object> consume() {
        ConsumerOptions options =
                ConsumerOptions.defaults()
                        .withFilter(TableFeed.filter(step))
                        .withPieces(step.flag("pieces"))
                        .withTransaction(options(step));
        options = step.has("copy") ? options.withCopy(step.flag("copy")) : options;
        options = step.has("idle_ms") ? options.withIdle(step.millis("idle_ms")) : options;
        options = step.has("batch") ? options.withBatch(step.number("batch")) : options;
        if (step.has("rebuilds")) {
            options = options.withRebuilds(step.texts("rebuilds").toArray(new String[0]));
        }
        db.consume(
                step.text("name"),
                options,
                (tx, commit) ->
                        operate(
                                Map.of("commit", TableFeed.commit(step, commit)),
                                op -> write(tx, op)));
        return Map.of();
    }

    private Map<String, Object> work() {
        WorkerOptions options = WorkerOptions.defaults();
        options = step.has("lease_ms") ? options.withLease(step.millis("lease_ms")) : options;
        options = step.has("idle_ms") ? options.withIdle(step.millis("idle_ms")) : options;
        if (step.has("concurrency")) {
            options = options.withConcurrency(step.number("concurrency"));
        }
        if (step.has("time_limit_ms")) {
            options = options.withTimeLimit(step.millis("time_limit_ms"));
        }
        if (step.has("retry_pause_ms")) {
            options = options.withRetryPause(step.millis("retry_pause_ms"));
        }
        if (step.has("attempts")) {
            int attempts = step.number("attempts");
            options =
                    attempts == 0
                            ? options.withUnlimitedAttempts()
                            : options.withAttempts(attempts);
        }
        if (step.has("saves") && !step.flag("saves")) {
            db.work(step.text("queue"), this::perform, options);
        } else {
            db.work(
                    step.text("queue"),
                    this::perform,
                    (tx, id) -> operate(Map.of("performed", id), op -> write(tx, op)),
                    options);
        }
        return Map.of();
    }

    private String perform(Job job) throws InterruptedException, ExecutionException {
        Map<String, Object> fields = new HashMap<>();
        fields.put("step", step.number("id"));
        String payload = Results.text(job.payloadBytes());
        fields.put("job", Map.of("id", job.id(), "payload", payload, "attempt", job.attempt()));
        adapter.call("operate", fields).get();
        return job.id();
    }

    /** {@code first} has the further fields of the first call. */
    private Map<String, Object> operate(
            Map<String, Object> first, Function<Step, Map<String, Object>> perform) {
        Map<String, Object> fields = new HashMap<>(first);
        RuntimeException last = null;
        while (true) {
            fields.put("step", step.number("id"));
            Step answer = Steps.await(adapter.call("operate", fields));
            if (!answer.has("do")) {
                return Map.of();
            }
            if (answer.inner("do").text("op").equals("rethrow")) {
                throw last;
            }
            fields.clear();
            try {
                fields.put("last", Map.of("ok", perform.apply(answer.inner("do"))));
            } catch (RuntimeException e) {
                last = e;
                fields.put("last", Map.of("error", Results.of(e, null)));
            }
        }
    }

    private static byte[] payload(Step op) {
        return Step.decode(op.text("payload"));
    }

    private static Duration delay(Step op) {
        return op.has("delay_ms") ? op.millis("delay_ms") : Duration.ZERO;
    }

    private static Map<String, Object> failedJob(FailedJob job) {
        String payload = Results.text(job.payloadBytes());
        return Map.of(
                "id",
                job.id(),
                "payload",
                payload,
                "attempts",
                job.attempts(),
                "error",
                job.error());
    }

    private static byte[] value(Step op) {
        byte[] part = Step.decode(op.text("value"));
        byte[] value = new byte[part.length * (op.has("times") ? op.number("times") : 1)];
        for (int i = 0; i < value.length; i++) {
            value[i] = part[i % part.length];
        }
        return value;
    }

    /** The name of an operation, or "add within" for an add with bounds. */
    private static String withBounds(Step op) {
        return op.text("op").equals("add") && hasBounds(op) ? "add within" : op.text("op");
    }

    private static boolean hasBounds(Step op) {
        return op.has("at_least") || op.has("at_most");
    }

    private static Bounds bounds(Step op) {
        if (!op.has("at_most")) {
            return Bounds.atLeast(Long.parseLong(op.text("at_least")));
        }
        long ceiling = Long.parseLong(op.text("at_most"));
        return op.has("at_least")
                ? new Bounds(Long.parseLong(op.text("at_least")), ceiling)
                : Bounds.atMost(ceiling);
    }

    private Map<String, Object> write(TableTransaction tx, Step op) {
        String table = op.text("table");
        long amount = op.has("amount") ? Long.parseLong(op.text("amount")) : 0;
        switch (withBounds(op)) {
            case "put" -> put(tx, op);
            case "insert" ->
                    op.key("key")
                            .accept(
                                    k -> tx.insert(table, k, value(op)),
                                    k -> tx.insert(table, k, value(op)),
                                    k -> tx.insert(table, k, value(op)));
            case "expect" ->
                    op.key("key")
                            .accept(
                                    k -> tx.expect(table, k, value(op)),
                                    k -> tx.expect(table, k, value(op)),
                                    k -> tx.expect(table, k, value(op)));
            case "expect_absent" ->
                    op.key("key")
                            .accept(
                                    k -> tx.expectAbsent(table, k),
                                    k -> tx.expectAbsent(table, k),
                                    k -> tx.expectAbsent(table, k));
            case "expect_present" ->
                    op.key("key")
                            .accept(
                                    k -> tx.expectPresent(table, k),
                                    k -> tx.expectPresent(table, k),
                                    k -> tx.expectPresent(table, k));
            case "add within" ->
                    op.key("key")
                            .accept(
                                    k -> tx.add(table, k, amount, bounds(op)),
                                    k -> tx.add(table, k, amount, bounds(op)),
                                    k -> tx.add(table, k, amount, bounds(op)));
            case "delete" ->
                    op.key("key")
                            .accept(
                                    k -> tx.delete(table, k),
                                    k -> tx.delete(table, k),
                                    k -> tx.delete(table, k));
            case "add" ->
                    op.key("key")
                            .accept(
                                    k -> tx.add(table, k, amount),
                                    k -> tx.add(table, k, amount),
                                    k -> tx.add(table, k, amount));
            case "set_counter" ->
                    op.key("key")
                            .accept(
                                    k -> tx.setCounter(table, k, amount),
                                    k -> tx.setCounter(table, k, amount),
                                    k -> tx.setCounter(table, k, amount));
            case "add_and_get" -> {
                String key = op.text("key");
                PENDING_NUMBERS.put(
                        op.number("count"),
                        hasBounds(op)
                                ? tx.addAndGet(table, key, amount, bounds(op))
                                : tx.addAndGet(table, key, amount));
            }
            case "append" ->
                    PENDING_NUMBERS.put(
                            op.number("count"),
                            tx.append(table, Tuple.of(op.text("topic")), value(op)));
            case "emit" -> tx.emit(op.text("topic"), payload(op));
            case "enqueue" -> {
                return Map.of("id", tx.enqueueJob(table, payload(op), delay(op)));
            }
            case "cancel_job" -> {
                return Map.of("found", tx.cancelJob(table, op.text("id")));
            }
            case "retry_job" -> {
                return Map.of("found", tx.retryJob(table, op.text("id")));
            }
            case "delete_range" -> {
                return Map.of("count", tx.deleteRange(TableReads.range(op)));
            }
            case "set_result" -> tx.setResult(value(op));
            case "nested" -> nest(op);
            default -> {
                return read(tx, op);
            }
        }
        return Map.of();
    }

    private static void put(TableTransaction tx, Step op) {
        String table = op.text("table");
        byte[] value = value(op);
        for (Key key : op.keys("keys")) {
            if (op.has("time_to_live_ms")) {
                Duration time = op.millis("time_to_live_ms");
                key.accept(
                        k -> tx.put(table, k, value, time),
                        k -> tx.put(table, k, value, time),
                        k -> tx.put(table, k, value, time));
            } else {
                key.accept(
                        k -> tx.put(table, k, value),
                        k -> tx.put(table, k, value),
                        k -> tx.put(table, k, value));
            }
        }
    }

    private void nest(Step op) {
        Tables client = op.has("client") ? clients.apply(op.text("client")) : db;
        Tables inner = client.withOptions(options(op));
        switch (op.text("call")) {
            case "get" -> inner.getBytes(op.text("table"), op.text("key"));
            case "count" -> inner.count(Range.of(op.text("table")));
            case "snapshot" -> inner.snapshot().close();
            case "wait_for_change" ->
                    inner.waitForChangeBytes(
                            op.text("table"), op.text("key"), Optional.empty(), null);
            case "put" -> inner.put(op.text("table"), op.text("key"), value(op));
            case "run" -> inner.run(tx -> tx.put(op.text("table"), op.text("key"), value(op)));
            case "create_table" -> inner.createTable(op.text("table"));
            default -> throw new UnsupportedOperationException(op.text("call"));
        }
    }

    /** An operation on the database itself. */
    private Map<String, Object> call(Step op) {
        Tables view = db.withOptions(options(op));
        String table = op.text("table");
        switch (withBounds(op)) {
            case "put" -> {
                put(view, op);
                return Map.of();
            }
            case "add_and_get" -> {
                String key = op.text("key");
                long amount = Long.parseLong(op.text("amount"));
                long total =
                        hasBounds(op)
                                ? view.addAndGet(table, key, amount, bounds(op))
                                : view.addAndGet(table, key, amount);
                return Map.of("value", Long.toString(total));
            }
            case "append" -> {
                long number = view.append(table, Tuple.of(op.text("topic")), value(op));
                return Map.of("value", Long.toString(number));
            }
            case "pending_number" -> {
                try {
                    return Map.of(
                            "value", Long.toString(PENDING_NUMBERS.get(op.number("count")).get()));
                } catch (IllegalStateException _) {
                    return Collections.singletonMap("value", null);
                }
            }
            case "insert" -> {
                op.key("key")
                        .accept(
                                k -> view.insert(table, k, value(op)),
                                k -> view.insert(table, k, value(op)),
                                k -> view.insert(table, k, value(op)));
                return Map.of();
            }
            case "add within" -> {
                long amount = Long.parseLong(op.text("amount"));
                op.key("key")
                        .accept(
                                k -> view.add(table, k, amount, bounds(op)),
                                k -> view.add(table, k, amount, bounds(op)),
                                k -> view.add(table, k, amount, bounds(op)));
                return Map.of();
            }
            case "delete" -> {
                op.key("key")
                        .accept(
                                k -> view.delete(table, k),
                                k -> view.delete(table, k),
                                k -> view.delete(table, k));
                return Map.of();
            }
            case "add" -> {
                long amount = Long.parseLong(op.text("amount"));
                op.key("key")
                        .accept(
                                k -> view.add(table, k, amount),
                                k -> view.add(table, k, amount),
                                k -> view.add(table, k, amount));
                return Map.of();
            }
            case "enqueue" -> {
                return Map.of("id", view.enqueueJob(table, payload(op), delay(op)));
            }
            case "cancel_job" -> {
                return Map.of("found", view.cancelJob(table, op.text("id")));
            }
            case "retry_job" -> {
                return Map.of("found", view.retryJob(table, op.text("id")));
            }
            case "failed_jobs" -> {
                List<FailedJob> jobs =
                        op.has("limit")
                                ? view.failedJobs(table, op.number("limit"))
                                : view.failedJobs(table);
                return Map.of("jobs", Results.map(jobs, TableSteps::failedJob));
            }
            case "stop_workers" -> {
                view.stopWorkers();
                return Map.of();
            }
            case "scan" -> {
                return TableReads.entries(op, view.scan(TableReads.range(op)));
            }
            case "keys" -> {
                return TableReads.keys(op, view.keys(TableReads.range(op)));
            }
            case "create_table" -> {
                return Map.of("changed", view.createTable(table, kind(op)));
            }
            case "empty_table" -> {
                return Map.of("changed", view.emptyTable(table));
            }
            case "drop_table" -> {
                return Map.of("changed", view.dropTable(table));
            }
            case "wait_for_change" -> {
                return waitForChange(op);
            }
            default -> {
                return TableReads.perform(view, op);
            }
        }
    }

    private static void put(Tables view, Step op) {
        String table = op.text("table");
        byte[] value = value(op);
        Key key = op.keys("keys").get(0);
        if (op.has("time_to_live_ms")) {
            Duration time = op.millis("time_to_live_ms");
            key.accept(
                    k -> view.put(table, k, value, time),
                    k -> view.put(table, k, value, time),
                    k -> view.put(table, k, value, time));
        } else {
            key.accept(
                    k -> view.put(table, k, value),
                    k -> view.put(table, k, value),
                    k -> view.put(table, k, value));
        }
    }

    private static TableKind kind(Step op) {
        TableKind kind = op.flag("counters") ? TableKind.counters() : TableKind.values();
        return op.has("time_to_live_ms") ? kind.withTimeToLive(op.millis("time_to_live_ms")) : kind;
    }

    private Map<String, Object> waitForChange(Step op) {
        String table = op.text("table");
        Optional<byte[]> seen = Optional.ofNullable(op.text("seen")).map(Step::decode);
        Duration wait = op.has("wait_ms") ? op.millis("wait_ms") : null;
        return TableReads.value(
                op.key("key")
                        .apply(
                                k -> db.waitForChangeBytes(table, k, seen, wait),
                                k -> db.waitForChangeBytes(table, k, seen, wait),
                                k -> db.waitForChangeBytes(table, k, seen, wait)));
    }

    private Map<String, Object> read(TableView view, Step op) {
        return switch (op.text("op")) {
            case "scan" -> {
                entries = view.scan(TableReads.range(op)).iterator();
                yield Map.of();
            }
            case "next" -> TableReads.entries(op, next(op.number("count")));
            case "keys" -> TableReads.keys(op, view.keys(TableReads.range(op)).toList());
            default -> TableReads.perform(view, op);
        };
    }

    private List<TableEntry> next(int count) {
        List<TableEntry> taken = new ArrayList<>();
        while (taken.size() < count && entries.hasNext()) {
            taken.add(entries.next());
        }
        return taken;
    }

    private Map<String, Object> follow(Follower follower, Step op) {
        switch (op.text("op")) {
            case "poll" -> {
                List<Commit> commits = follower.poll(op.millis("wait_ms"));
                return Map.of(
                        "position",
                        follower.position(),
                        "commits",
                        Results.map(commits, commit -> TableFeed.commit(op, commit)));
            }
            case "acknowledge" -> {
                follower.acknowledge(op.text("position"));
                return Map.of();
            }
            case "first_copy" -> {
                try (TableSnapshot copy = follower.firstCopy()) {
                    entries = copy.scan(op.text("table")).iterator();
                    Map<String, Object> result =
                            new HashMap<>(TableReads.entries(op, next(Integer.MAX_VALUE)));
                    result.put("position", follower.position());
                    return result;
                }
            }
            default -> throw new UnsupportedOperationException(op.text("op"));
        }
    }
}
