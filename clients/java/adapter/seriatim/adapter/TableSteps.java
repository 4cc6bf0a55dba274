package seriatim.adapter;

import seriatim.Commit;
import seriatim.Follower;
import seriatim.Outcome;
import seriatim.Scan;
import seriatim.SeriatimException;
import seriatim.TableEntry;
import seriatim.TableOptions;
import seriatim.TableReader;
import seriatim.TableSnapshot;
import seriatim.TableTransaction;
import seriatim.TableView;
import seriatim.Tables;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import java.util.stream.Collectors;

/** Performs one step on tables, with the operations that it takes. */
final class TableSteps {
    private final Adapter adapter;
    private final Step step;
    private Iterator<TableEntry> entries;

    TableSteps(Adapter adapter, Step step) {
        this.adapter = adapter;
        this.step = step;
    }

    Map<String, Object> execute(Tables client) {
        Tables db = step.has("timeout_ms") ? client.withTimeout(step.millis("timeout_ms")) : client;
        switch (step.text("op")) {
            case "close":
                db.close();
                return Map.of();
            case "table_run":
                return run(db);
            case "table_snapshot":
                try (TableSnapshot view =
                        step.has("lifetime_ms")
                                ? db.snapshot(step.millis("lifetime_ms"))
                                : db.snapshot()) {
                    return operate(op -> read(view, op));
                }
            case "table_follow":
                Follower follower = db.follow(step.text("holder"), step.text("after"));
                return operate(op -> follow(follower, op));
            case "table_get":
                return getMany(db, step);
            case "table_settle":
                return Map.of("committed", db.settle(step.unsigned("pointer")));
            case "table_list":
                return Map.of(
                        "tables",
                        map(
                                db.tables(),
                                it -> Map.of("name", it.name(), "counters", it.hasCounters())));
            case "table_remove_holder":
                db.removeHolder(step.text("holder"));
                return Map.of();
            default:
                throw new UnsupportedOperationException(step.text("op"));
        }
    }

    private Map<String, Object> run(Tables db) {
        step.setOutcome(Outcome.NOT_COMMITTED);
        TableOptions options = TableOptions.defaults().withSerializable(step.flag("serializable"));
        options = step.has("label") ? options.withLabel(step.text("label")) : options;
        options = step.has("attempts") ? options.withAttempts(step.number("attempts")) : options;
        options =
                step.has("lifetime_ms")
                        ? options.withLifetime(step.millis("lifetime_ms"))
                        : options;
        try {
            return db.run(options, tx -> operate(op -> write(tx, op)));
        } catch (SeriatimException e) {
            step.setOutcome(e.outcome());
            throw e;
        }
    }

    private Map<String, Object> operate(Function<Step, Map<String, Object>> perform) {
        Map<String, Object> fields = new HashMap<>(Map.of("step", step.number("id")));
        RuntimeException last = null;
        while (true) {
            Step answer = Steps.await(adapter.call("operate", fields));
            if (!answer.has("do")) {
                return Map.of();
            }
            if (answer.inner("do").text("op").equals("rethrow")) {
                throw last;
            }
            try {
                fields.put("last", Map.of("ok", perform.apply(answer.inner("do"))));
            } catch (RuntimeException e) {
                last = e;
                fields.put("last", Map.of("error", Results.of(e, null)));
            }
        }
    }

    private Map<String, Object> write(TableTransaction tx, Step op) {
        String table = op.text("table");
        String key = op.text("key");
        long amount = op.has("amount") ? Long.parseLong(op.text("amount")) : 0;
        switch (op.text("op")) {
            case "put":
                byte[] part = Step.decode(op.text("value"));
                byte[] value = new byte[part.length * (op.has("times") ? op.number("times") : 1)];
                for (int i = 0; i < value.length; i++) {
                    value[i] = part[i % part.length];
                }
                for (String each : op.texts("keys")) {
                    Steps.withKey(each, k -> tx.put(table, k, value), k -> tx.put(table, k, value));
                }
                break;
            case "delete":
                Steps.withKey(key, k -> tx.delete(table, k), k -> tx.delete(table, k));
                break;
            case "add":
                Steps.withKey(key, k -> tx.add(table, k, amount), k -> tx.add(table, k, amount));
                break;
            case "set_counter":
                Steps.withKey(
                        key,
                        k -> tx.setCounter(table, k, amount),
                        k -> tx.setCounter(table, k, amount));
                break;
            case "emit":
                tx.emit(op.text("topic"), Step.decode(op.text("payload")));
                break;
            default:
                return read(tx, op);
        }
        return Map.of();
    }

    private Map<String, Object> read(TableView view, Step op) {
        String table = op.text("table");
        switch (op.text("op")) {
            case "get":
                return Collections.singletonMap(
                        "value",
                        view.getBytes(table, Step.decode(op.text("key")))
                                .map(Results::text)
                                .orElse(null));
            case "counter":
                return Map.of(
                        "value", Long.toString(view.counter(table, Step.decode(op.text("key")))));
            case "get_many":
                return getMany(view, op);
            case "scan":
                Scan scan = view.scan(table);
                scan = op.has("prefix") ? scan.prefix(Step.decode(op.text("prefix"))) : scan;
                scan = op.has("start") ? scan.start(Step.decode(op.text("start"))) : scan;
                scan = op.has("end") ? scan.end(Step.decode(op.text("end"))) : scan;
                entries = (op.has("limit") ? scan.limit(op.number("limit")) : scan).iterator();
                return Map.of();
            case "next":
                return Map.of("entries", next(op.number("count")));
            default:
                throw new UnsupportedOperationException(op.text("op"));
        }
    }

    private static Map<String, Object> getMany(TableReader reader, Step op) {
        return Map.of(
                "values",
                map(
                        reader.getManyBytes(op.text("table"), map(op.texts("keys"), Step::decode)),
                        value -> value.map(Results::text).orElse(null)));
    }

    private List<List<String>> next(int count) {
        List<List<String>> pairs = new ArrayList<>();
        while (pairs.size() < count && entries.hasNext()) {
            TableEntry entry = entries.next();
            pairs.add(List.of(Results.text(entry.keyBytes()), Results.text(entry.valueBytes())));
        }
        return pairs;
    }

    private Map<String, Object> follow(Follower follower, Step op) {
        switch (op.text("op")) {
            case "poll":
                List<Commit> commits = follower.poll(op.millis("wait_ms"));
                return Map.of(
                        "position",
                        follower.position(),
                        "commits",
                        map(commits, TableSteps::commit));
            case "acknowledge":
                follower.acknowledge(op.text("position"));
                return Map.of();
            case "first_copy":
                try (TableSnapshot copy = follower.firstCopy()) {
                    entries = copy.scan(op.text("table")).iterator();
                    return Map.of(
                            "position", follower.position(), "entries", next(Integer.MAX_VALUE));
                }
            default:
                throw new UnsupportedOperationException(op.text("op"));
        }
    }

    private static Map<String, Object> commit(Commit commit) {
        return Map.of(
                "position",
                commit.position(),
                "pointer",
                Results.unsigned(commit.id()),
                "label",
                commit.label(),
                "token_name",
                commit.tokenName(),
                "changes",
                map(commit.changes(), TableSteps::change),
                "messages",
                map(
                        commit.messages(),
                        it ->
                                Map.of(
                                        "topic",
                                        it.topic(),
                                        "payload",
                                        Results.text(it.payloadBytes()))));
    }

    private static Map<String, Object> change(Commit.Change change) {
        Map<String, Object> result = new HashMap<>();
        result.put("table", change.table());
        result.put("key", Results.text(change.keyBytes()));
        result.put("kind", Results.name(change.kind()));
        if (change.kind() == Commit.Kind.PUT) {
            result.put("value", Results.text(change.valueBytes()));
        } else if (change.kind() == Commit.Kind.ADD) {
            result.put("amount", Long.toString(change.amount()));
        }
        return result;
    }

    private static <A, B> List<B> map(List<A> items, Function<A, B> function) {
        return items.stream().map(function).collect(Collectors.toList());
    }
}
