package seriatim;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.function.Function;

/**
 * Reads values by key. An absent key gives an empty {@code Optional}. Text is stored as UTF-8, and
 * reading other bytes as text throws {@link IllegalArgumentException}.
 */
public abstract class TableReader {
    TableReader() {}

    /** The values of checked keys, with null for an absent one. */
    abstract List<byte[]> read(String table, List<byte[]> keys);

    /** The value of a key, as text. */
    public final Optional<String> get(String table, String key) {
        return getBytes(table, key).map(Text::of);
    }

    /** The value of a key. */
    public final Optional<byte[]> getBytes(String table, String key) {
        return getBytes(table, Arguments.key(key));
    }

    /** The value of a key. */
    public final Optional<byte[]> getBytes(String table, byte[] key) {
        return Optional.ofNullable(read(table, List.of(Arguments.key(key))).get(0));
    }

    /** As {@link #getMany(String, List)}. */
    public final List<Optional<String>> getMany(String table, String... keys) {
        return getMany(table, Arrays.asList(keys));
    }

    /** The values of these keys as text, in their order, normally with one round trip. */
    public final List<Optional<String>> getMany(String table, List<String> keys) {
        return map(
                read(table, map(keys, Arguments::key)),
                value -> Optional.ofNullable(value).map(Text::of));
    }

    /** As {@link #getManyBytes(String, List)}. */
    public final List<Optional<byte[]>> getManyBytes(String table, String... keys) {
        return getManyBytes(table, map(Arrays.asList(keys), Arguments::key));
    }

    /** The values of these keys, in their order, normally with one round trip. */
    public final List<Optional<byte[]>> getManyBytes(String table, List<byte[]> keys) {
        return map(read(table, map(keys, Arguments::key)), Optional::ofNullable);
    }

    private static <A, B> List<B> map(List<A> items, Function<A, B> function) {
        List<B> mapped = new ArrayList<>(items.size());
        for (A item : items) {
            mapped.add(function.apply(item));
        }
        return mapped;
    }
}
