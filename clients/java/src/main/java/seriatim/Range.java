package seriatim;

import java.util.Arrays;

/**
 * Keys of one table, in the order of their bytes. Immutable: each method returns a changed copy.
 * The start and the end are whole keys, so a call refuses them unless they have the range's prefix.
 *
 * <pre>{@code
 * Range newest = Range.of("comments").prefix(Tuple.of(articleId)).reverse().limit(20);
 * }</pre>
 */
public final class Range {
    static final long UNLIMITED = Long.MAX_VALUE;

    private static final byte[] EMPTY = {};

    private final byte[] table;

    /** The prefix, the start and the end are null unless they were given. */
    private final byte[] prefix;

    private final boolean prefixIsTuple;
    private final byte[] start;
    private final byte[] end;
    private final long limit;
    private final boolean reverse;

    private Range(
            byte[] table,
            byte[] prefix,
            boolean prefixIsTuple,
            byte[] start,
            byte[] end,
            long limit,
            boolean reverse) {
        this.table = table;
        this.prefix = prefix;
        this.prefixIsTuple = prefixIsTuple;
        this.start = start;
        this.end = end;
        this.limit = limit;
        this.reverse = reverse;
    }

    /** All keys of a table, ascending. */
    public static Range of(String table) {
        return new Range(Arguments.table(table), null, false, null, null, UNLIMITED, false);
    }

    /** Only the keys with this prefix. */
    public Range prefix(String prefix) {
        return prefix(Arguments.key(prefix));
    }

    /** As {@link #prefix(String)}. */
    public Range prefix(byte[] prefix) {
        return new Range(table, Arguments.key(prefix).clone(), false, start, end, limit, reverse);
    }

    /** Only this tuple, and the longer tuples that start with its elements. */
    public Range prefix(Tuple prefix) {
        return new Range(table, Arguments.key(prefix), true, start, end, limit, reverse);
    }

    /** Only this key and the greater ones, in either order. */
    public Range start(String start) {
        return start(Arguments.key(start));
    }

    /** As {@link #start(String)}. */
    public Range start(Tuple start) {
        return start(Arguments.key(start));
    }

    /** As {@link #start(String)}. */
    public Range start(byte[] start) {
        byte[] key = Arguments.key(start).clone();
        return new Range(table, prefix, prefixIsTuple, key, end, limit, reverse);
    }

    /** Only the keys that are less than this one, in either order. */
    public Range end(String end) {
        return end(Arguments.key(end));
    }

    /** As {@link #end(String)}. */
    public Range end(Tuple end) {
        return end(Arguments.key(end));
    }

    /** As {@link #end(String)}. */
    public Range end(byte[] end) {
        byte[] key = Arguments.key(end).clone();
        return new Range(table, prefix, prefixIsTuple, start, key, limit, reverse);
    }

    /** At most this many keys: the first ones in the range's order. */
    public Range limit(long limit) {
        Arguments.require(limit >= 0, "the limit must not be negative");
        return new Range(table, prefix, prefixIsTuple, start, end, limit, reverse);
    }

    /** The same keys, descending. */
    public Range reverse() {
        return new Range(table, prefix, prefixIsTuple, start, end, limit, true);
    }

    byte[] table() {
        return table;
    }

    long mostKeys() {
        return limit;
    }

    boolean isReverse() {
        return reverse;
    }

    void requireBoundToDelete() {
        String remedy = "; to delete all keys, call Tables.emptyTable";
        Arguments.require(
                prefix == null || prefix.length > 0,
                "the prefix of the range to delete is empty: give another, or none" + remedy);
        Arguments.require(
                prefix != null || hasStart() || end != null,
                "the range to delete has no bound: give a prefix, an end, or a start that is not"
                        + " empty"
                        + remedy);
    }

    private boolean hasStart() {
        return start != null && start.length > 0;
    }

    /** Otherwise the caller has probably taken the start or the end for relative to the prefix. */
    void requireBoundsWithPrefix() {
        if (prefix != null
                && (hasStart() && !startsWith(start, prefix)
                        || end != null && !startsWith(end, prefix))) {
            throw new IllegalArgumentException(
                    "the start or the end of a range in table \""
                            + Text.show(table)
                            + "\" lacks the range's prefix: give whole keys, or no prefix");
        }
    }

    /**
     * The excluded end, or null. The bytes of ("a") are also a prefix of those of ("a\0b"), in
     * which the next byte is FF. No element starts with that byte, so the end leaves it out.
     */
    private byte[] effectiveEnd() {
        if (!prefixIsTuple || prefix.length == Arguments.KEY_BYTES_MAX) {
            return end;
        }
        byte[] tupleEnd = Arrays.copyOf(prefix, prefix.length + 1);
        tupleEnd[prefix.length] = (byte) TuplePacker.ESCAPE;
        return end != null && Arrays.compareUnsigned(end, tupleEnd) < 0 ? end : tupleEnd;
    }

    boolean contains(byte[] key) {
        byte[] excluded = effectiveEnd();
        return (prefix == null || startsWith(key, prefix))
                && (start == null || Arrays.compareUnsigned(key, start) >= 0)
                && (excluded == null || Arrays.compareUnsigned(key, excluded) < 0);
    }

    private static boolean startsWith(byte[] key, byte[] prefix) {
        return Arrays.equals(key, 0, Math.min(key.length, prefix.length), prefix, 0, prefix.length);
    }

    /** Whether a key comes after another in the range's order. Every key comes after null. */
    boolean isAfter(byte[] key, byte[] other) {
        if (other == null) {
            return true;
        }
        int order = Arrays.compareUnsigned(key, other);
        return reverse ? order < 0 : order > 0;
    }

    /** Writes the table and the bounds of the keys that come after {@code last}, or of all. */
    Encoder encodeBounds(Encoder out, byte[] last) {
        out.sized(table).sized(prefix == null ? EMPTY : prefix);
        if (last != null && !reverse) {
            out.sized(last).u8(1);
        } else {
            out.sized(start == null ? EMPTY : start).u8(0);
        }
        return out.optional(last != null && reverse ? last : effectiveEnd());
    }

    /** Writes the selection of a query, for at most {@code most} of those keys. */
    Encoder encodeSelection(Encoder out, byte[] last, long most, String cursor) {
        encodeBounds(out, last).varint(most == UNLIMITED ? 0 : most);
        return out.u8(reverse ? 1 : 0).text(cursor);
    }

    /** The first part of a query whose scans stop at their limits: a read of no values. */
    Encoder encodeLimitMark(Encoder out) {
        return out.u8(Query.VALUES).sized(table).varint(0);
    }
}
