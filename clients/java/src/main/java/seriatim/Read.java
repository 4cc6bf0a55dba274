package seriatim;

import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * One of several reads that {@link TableReader#read(Read...)} makes in one request. Each factory
 * gives the result of the {@link TableReader} method of the same name. A read is immutable, and can
 * be used again.
 *
 * <pre>{@code
 * Read<Optional<String>> title = Read.get("articles", "17");
 * Read<Long> comments = Read.count(Range.of("comments").prefix(Tuple.of(17)));
 * ReadResults results = db.read(title, comments);
 * long count = results.get(comments);
 * }</pre>
 *
 * @param <T> its result
 */
public final class Read<T> {
    private static final int PAGE_SIZE = 100;

    private final Supplier<Started<T>> starter;

    /** One use of a read: its part of the query, and the result once that part is finished. */
    static final class Started<T> {
        private final Query.Part part;
        private final Supplier<T> result;

        private Started(Query.Part part, Supplier<T> result) {
            this.part = part;
            this.result = result;
        }

        Query.Part part() {
            return part;
        }

        T result() {
            return result.get();
        }
    }

    private Read(Supplier<Started<T>> starter) {
        this.starter = starter;
    }

    private static <P extends Query.Part, T> Read<T> of(
            Supplier<P> newPart, Function<P, T> result) {
        return new Read<>(() -> {
            P part = newPart.get();
            return new Started<>(part, () -> result.apply(part));
        });
    }

    Started<T> start() {
        return starter.get();
    }

    /** The same read, whose result is converted by a function, for example from JSON. */
    public <U> Read<U> map(Function<? super T, ? extends U> function) {
        Objects.requireNonNull(function, "function");
        return new Read<>(() -> {
            Started<T> started = start();
            return new Started<U>(started.part, () -> function.apply(started.result()));
        });
    }

    /** The value of a key, as text. */
    public static Read<Optional<String>> get(String table, String key) {
        return get(table, Arguments.key(key));
    }

    /** The value of a key, as text. */
    public static Read<Optional<String>> get(String table, Tuple key) {
        return get(table, Arguments.key(key));
    }

    private static Read<Optional<String>> get(String table, byte[] key) {
        return getBytes(table, key).map(value -> value.map(Text::of));
    }

    /** The value of a key. */
    public static Read<Optional<byte[]>> getBytes(String table, String key) {
        return getBytes(table, Arguments.key(key));
    }

    /** The value of a key. */
    public static Read<Optional<byte[]>> getBytes(String table, Tuple key) {
        return getBytes(table, Arguments.key(key));
    }

    /** The value of a key. */
    public static Read<Optional<byte[]>> getBytes(String table, byte[] key) {
        return getManyBytes(table, List.of(Arguments.key(key))).map(values -> values.get(0));
    }

    /** The values of these keys as text. Each key is a String, a byte[] or a Tuple. */
    public static Read<List<Optional<String>>> getMany(String table, Collection<?> keys) {
        return getManyBytes(table, keys).map(TableReader::asText);
    }

    /** The values of these keys. Each key is a String, a byte[] or a Tuple. */
    public static Read<List<Optional<byte[]>>> getManyBytes(String table, Collection<?> keys) {
        return lookup(Query.VALUES, table, keys, in -> Optional.ofNullable(in.optional()));
    }

    /** The value of a counter. */
    public static Read<Long> counter(String table, String key) {
        return counter(table, Arguments.key(key));
    }

    /** The value of a counter. */
    public static Read<Long> counter(String table, Tuple key) {
        return counter(table, Arguments.key(key));
    }

    /** The value of a counter. */
    public static Read<Long> counter(String table, byte[] key) {
        return counters(table, List.of(Arguments.key(key))).map(values -> values.get(0));
    }

    /** The values of these counters. Each key is a String, a byte[] or a Tuple. */
    public static Read<List<Long>> counters(String table, Collection<?> keys) {
        return lookup(Query.COUNTERS, table, keys, Decoder::u64);
    }

    private static <T> Read<List<T>> lookup(
            int kind, String table, Collection<?> keys, Function<Decoder, T> item) {
        byte[] name = Arguments.table(table);
        List<byte[]> checked = Arguments.keys(keys);
        return of(() -> new Query.Lookup<>(kind, name, checked, item), Query.Lookup::found);
    }

    /** All entries of a range. */
    public static Read<List<TableEntry>> scan(Range range) {
        return select(Query.ENTRIES, range, Query.Selection::entries);
    }

    /** All keys of a range. */
    public static Read<List<TableKey>> keys(Range range) {
        return select(
                Query.KEYS,
                range,
                part -> TableReader.map(part.entries(), entry -> new TableKey(entry.keyBytes())));
    }

    /** The first page of a range. */
    public static Read<Page> page(Range range) {
        return page(range, null);
    }

    /** The page of a range that starts at a cursor. */
    public static Read<Page> page(Range range, String cursor) {
        long limit = Objects.requireNonNull(range, "the range").mostKeys();
        Arguments.require(limit > 0, "the limit of a page must be at least 1");
        Range limited = limit == Range.UNLIMITED ? range.limit(PAGE_SIZE) : range;
        String checked = cursor == null ? "" : Arguments.cursor(cursor);
        return of(
                () -> Query.Selection.page(limited, checked),
                part -> new Page(part.entries(), part.cursor()));
    }

    /** The number of keys in a range. */
    public static Read<Long> count(Range range) {
        return select(Query.SIZE, range, Query.Selection::count);
    }

    private static <T> Read<T> select(int kind, Range range, Function<Query.Selection, T> result) {
        Objects.requireNonNull(range, "the range");
        return of(() -> new Query.Selection(kind, range), result);
    }
}
