package seriatim.adapter;

import seriatim.Page;
import seriatim.Range;
import seriatim.Read;
import seriatim.ReadResults;
import seriatim.TableEntry;
import seriatim.TableKey;
import seriatim.TableReader;

import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;

/** The operations that a transaction, a snapshot and the database have in common. */
final class TableReads {
    private TableReads() {}

    static Map<String, Object> perform(TableReader reader, Step op) {
        String table = op.text("table");
        switch (op.text("op")) {
            case "get" -> {
                return value(
                        op.key("key")
                                .apply(
                                        k -> reader.getBytes(table, k),
                                        k -> reader.getBytes(table, k),
                                        k -> reader.getBytes(table, k)));
            }
            case "get_many" -> {
                return getMany(reader, op);
            }
            case "counter" -> {
                return counter(
                        op.key("key")
                                .apply(
                                        k -> reader.counter(table, k),
                                        k -> reader.counter(table, k),
                                        k -> reader.counter(table, k)));
            }
            case "counters" -> {
                return counters(reader.counters(table, keysOf(op)));
            }
            case "page" -> {
                return page(op, reader.page(range(op), op.text("cursor")));
            }
            case "count" -> {
                return Map.of("count", reader.count(range(op)));
            }
            case "read" -> {
                List<Read<Map<String, Object>>> parts =
                        Results.map(op.inners("parts"), TableReads::part);
                ReadResults results = reader.read(parts);
                return Map.of("results", Results.map(parts, results::get));
            }
            default -> throw new UnsupportedOperationException(op.text("op"));
        }
    }

    private static Read<Map<String, Object>> part(Step op) {
        String table = op.text("table");
        return switch (op.text("op")) {
            case "get" ->
                    op.key("key")
                            .apply(
                                    k -> Read.getBytes(table, k),
                                    k -> Read.getBytes(table, k),
                                    k -> Read.getBytes(table, k))
                            .map(TableReads::value);
            case "get_many" -> Read.getManyBytes(table, keysOf(op)).map(TableReads::values);
            case "counter" ->
                    op.key("key")
                            .apply(
                                    k -> Read.counter(table, k),
                                    k -> Read.counter(table, k),
                                    k -> Read.counter(table, k))
                            .map(TableReads::counter);
            case "counters" -> Read.counters(table, keysOf(op)).map(TableReads::counters);
            case "scan" -> Read.scan(range(op)).map(found -> entries(op, found));
            case "keys" -> Read.keys(range(op)).map(found -> keys(op, found));
            case "page" -> Read.page(range(op), op.text("cursor")).map(found -> page(op, found));
            case "count" -> Read.count(range(op)).map(count -> Map.of("count", count));
            default -> throw new UnsupportedOperationException(op.text("op"));
        };
    }

    static Range range(Step op) {
        Range range = Range.of(op.text("table"));
        if (op.has("prefix")) {
            range = op.key("prefix").apply(range::prefix, range::prefix, range::prefix);
        }
        if (op.has("start")) {
            range = op.key("start").apply(range::start, range::start, range::start);
        }
        if (op.has("end")) {
            range = op.key("end").apply(range::end, range::end, range::end);
        }
        range = op.has("limit") ? range.limit(op.number("limit")) : range;
        return op.flag("reverse") ? range.reverse() : range;
    }

    private static List<Object> keysOf(Step op) {
        return Results.map(op.keys("keys"), Key::value);
    }

    static Map<String, Object> getMany(TableReader reader, Step op) {
        return values(reader.getManyBytes(op.text("table"), keysOf(op)));
    }

    static Map<String, Object> value(Optional<byte[]> value) {
        return Collections.singletonMap("value", value.map(Results::text).orElse(null));
    }

    private static Map<String, Object> values(List<Optional<byte[]>> values) {
        return Map.of("values", Results.map(values, it -> it.map(Results::text).orElse(null)));
    }

    private static Map<String, Object> counter(long value) {
        return Map.of("value", Long.toString(value));
    }

    private static Map<String, Object> counters(List<Long> values) {
        return Map.of("values", Results.map(values, Object::toString));
    }

    static Object key(Step op, TableEntry entry) {
        return op.flag("tuples") ? Tuples.format(entry.keyTuple()) : Results.text(entry.keyBytes());
    }

    static Map<String, Object> entries(Step op, List<TableEntry> entries) {
        return Map.of(
                "entries",
                Results.map(entries, it -> List.of(key(op, it), Results.text(it.valueBytes()))));
    }

    static Map<String, Object> keys(Step op, List<TableKey> keys) {
        return Map.of(
                "keys",
                op.flag("tuples")
                        ? Results.map(keys, key -> Tuples.format(key.tuple()))
                        : Results.map(keys, key -> Results.text(key.toBytes())));
    }

    private static Map<String, Object> page(Step op, Page page) {
        Map<String, Object> result = new HashMap<>(entries(op, page.entries()));
        result.put("cursor", page.cursor().orElse(null));
        return result;
    }
}
