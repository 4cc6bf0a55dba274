package seriatim;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;

/**
 * Reads keys and ranges. An absent key gives an empty {@code Optional}. Text is stored as UTF-8,
 * and reading other bytes as text throws {@link IllegalArgumentException}.
 */
public abstract class TableReader {
    /** The requests of one call. */
    interface Reading<T> {
        /** With {@code only}, the transaction does nothing else, and may end with a reply. */
        T apply(HostedTransaction tx, boolean only);
    }

    TableReader() {}

    /**
     * Reads in this reader's transaction, or in new ones until an attempt succeeds. The call's name
     * is for errors.
     */
    abstract <T> T perform(String call, Reading<T> reading);

    /** The values of checked keys, with null for an absent one. */
    private List<byte[]> values(String table, List<byte[]> keys) {
        return perform("get", (tx, only) -> tx.get(table, keys, only));
    }

    /** The value of a key, as text. */
    public final Optional<String> get(String table, String key) {
        return getBytes(table, key).map(Text::of);
    }

    /** The value of a key, as text. */
    public final Optional<String> get(String table, Tuple key) {
        return getBytes(table, key).map(Text::of);
    }

    /** The value of a key. */
    public final Optional<byte[]> getBytes(String table, String key) {
        return getBytes(table, Arguments.key(key));
    }

    /** The value of a key. */
    public final Optional<byte[]> getBytes(String table, Tuple key) {
        return getBytes(table, Arguments.key(key));
    }

    /** The value of a key. */
    public final Optional<byte[]> getBytes(String table, byte[] key) {
        return Optional.ofNullable(values(table, List.of(Arguments.key(key))).get(0));
    }

    /** As {@link #getMany(String, List)}. */
    public final List<Optional<String>> getMany(String table, String... keys) {
        return getMany(table, Arrays.asList(keys));
    }

    /** The values of these keys as text, in their order, normally with one round trip. */
    public final List<Optional<String>> getMany(String table, List<String> keys) {
        return getMany(table, (Collection<?>) keys);
    }

    /** As {@link #getMany(String, List)}. Each key is a String, a byte[] or a Tuple. */
    public final List<Optional<String>> getMany(String table, Collection<?> keys) {
        return asText(getManyBytes(table, keys));
    }

    /** As {@link #getManyBytes(String, List)}. */
    public final List<Optional<byte[]>> getManyBytes(String table, String... keys) {
        return getManyBytes(table, Arrays.<String>asList(keys));
    }

    /** The values of these keys, in their order, normally with one round trip. */
    public final List<Optional<byte[]>> getManyBytes(String table, List<byte[]> keys) {
        return map(values(table, map(keys, Arguments::key)), Optional::ofNullable);
    }

    /** As {@link #getManyBytes(String, List)}. Each key is a String, a byte[] or a Tuple. */
    public final List<Optional<byte[]>> getManyBytes(String table, Collection<?> keys) {
        return map(values(table, Arguments.keys(keys)), Optional::ofNullable);
    }

    /** The value of a counter, which is 0 if it is absent. */
    public final long counter(String table, String key) {
        return counter(table, Arguments.key(key));
    }

    /** As {@link #counter(String, String)}. */
    public final long counter(String table, Tuple key) {
        return counter(table, Arguments.key(key));
    }

    /** As {@link #counter(String, String)}. */
    public final long counter(String table, byte[] key) {
        return counters(table, List.of(Arguments.key(key))).get(0);
    }

    /** The values of these counters, in their order. Each key is a String, a byte[] or a Tuple. */
    public final List<Long> counters(String table, Collection<?> keys) {
        List<byte[]> checked = Arguments.keys(keys);
        return perform("counter", (tx, only) -> tx.counters(table, checked, only));
    }

    /** The number of keys in a range. The server visits each, up to the range's limit. */
    public final long count(Range range) {
        return resultOf("count", Read.count(range));
    }

    /** The first page of a range. The range's limit is the page's size, which is 100 by default. */
    public final Page page(Range range) {
        return page(range, null);
    }

    /**
     * As {@link #page(Range)}, for any page.
     *
     * @param cursor the {@link Page#cursor} of the page before, or null for the first page
     */
    public final Page page(Range range, String cursor) {
        return resultOf("page", Read.page(range, cursor));
    }

    /** Makes several reads from one snapshot, normally with one round trip. */
    public final ReadResults read(Read<?>... reads) {
        return read(Arrays.asList(reads));
    }

    /** As {@link #read(Read...)}. */
    public final ReadResults read(Collection<? extends Read<?>> reads) {
        return resultsOf("read", reads);
    }

    private ReadResults resultsOf(String call, Collection<? extends Read<?>> reads) {
        Map<Read<?>, Read.Started<?>> finished =
                perform(call, (tx, only) -> query(tx, reads, only));
        Map<Read<?>, Object> results = new HashMap<>();
        finished.forEach((read, started) -> results.put(read, started.result()));
        return new ReadResults(results);
    }

    private static Map<Read<?>, Read.Started<?>> query(
            HostedTransaction tx, Collection<? extends Read<?>> reads, boolean only) {
        Map<Read<?>, Read.Started<?>> started = new LinkedHashMap<>();
        for (Read<?> read : reads) {
            started.put(read, read.start());
        }
        tx.query(new Query(map(started.values(), Read.Started::part)), only);
        return started;
    }

    final <T> T resultOf(String call, Read<T> read) {
        return resultsOf(call, List.of(read)).get(read);
    }

    static List<Optional<String>> asText(List<Optional<byte[]>> values) {
        return map(values, value -> value.map(Text::of));
    }

    static <A, B> List<B> map(Collection<A> items, Function<A, B> function) {
        List<B> mapped = new ArrayList<>(items.size());
        for (A item : items) {
            mapped.add(function.apply(item));
        }
        return mapped;
    }
}
