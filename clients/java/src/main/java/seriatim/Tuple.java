package seriatim;

import java.math.BigInteger;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.stream.Collectors;

/**
 * An immutable key of several elements, which sorts element by element. Its bytes are those of
 * FoundationDB's tuple encoding, and are the same in every language.
 *
 * <pre>{@code
 * tx.put("comments", Tuple.of(articleId, commentId), "Well said");
 * }</pre>
 *
 * <p>An element is null, a {@code String}, a {@code byte[]}, an integer ({@code Byte}, {@code
 * Short}, {@code Integer}, {@code Long} or {@code BigInteger}), a {@code Float}, a {@code Double},
 * a {@code Boolean}, a {@code UUID}, or a nested {@code Tuple}. Elements of different types are
 * different keys: 1 is neither 1.0 nor "1". Any other element, and reading an element as what it is
 * not, throws {@link IllegalArgumentException}.
 */
public final class Tuple implements Comparable<Tuple> {
    /** An integer is a Long if it fits, and otherwise a BigInteger. No caller has the arrays. */
    private final List<Object> elements;

    private final byte[] packed;

    Tuple(List<Object> elements) {
        this.elements = elements;
        packed = TuplePacker.pack(elements);
    }

    /** The tuple of these elements. */
    public static Tuple of(Object... elements) {
        // For `of(null)`, the compiler passes the null in place of the array.
        return from(elements == null ? Collections.singletonList(null) : Arrays.asList(elements));
    }

    /** The tuple of the list's elements. */
    public static Tuple from(List<?> elements) {
        List<Object> normalized = new ArrayList<>(elements.size());
        for (Object element : elements) {
            normalized.add(normalize(element));
        }
        return new Tuple(normalized);
    }

    private static Object normalize(Object element) {
        if (element instanceof Byte || element instanceof Short || element instanceof Integer) {
            return ((Number) element).longValue();
        }
        if (element instanceof BigInteger bigInteger && bigInteger.bitLength() < Long.SIZE) {
            return bigInteger.longValue();
        }
        return copyOf(element);
    }

    private static Object copyOf(Object element) {
        return element instanceof byte[] array ? array.clone() : element;
    }

    /**
     * The tuple that has these bytes.
     *
     * @throws IllegalArgumentException if the bytes are not a packed tuple
     */
    public static Tuple unpack(byte[] packed) {
        return TupleUnpacker.unpack(Objects.requireNonNull(packed, "the packed tuple"));
    }

    /** The bytes under which a table stores this key. */
    public byte[] pack() {
        return packed.clone();
    }

    /** A longer tuple, with these elements at its end. */
    public Tuple append(Object... more) {
        List<Object> all = new ArrayList<>(elements);
        all.addAll(of(more).elements);
        return new Tuple(all);
    }

    List<Object> elements() {
        return elements;
    }

    /** The number of elements. */
    public int size() {
        return elements.size();
    }

    /** An element. An integer is a {@code Long} if it fits, and otherwise a {@code BigInteger}. */
    public Object get(int index) {
        return copyOf(elements.get(index));
    }

    /** A new list of all elements, as {@link #get} returns them. */
    public List<Object> toList() {
        return elements.stream().map(Tuple::copyOf).collect(Collectors.toList());
    }

    /** An element that is text. */
    public String getString(int index) {
        return typed(index, String.class);
    }

    /** A copy of an element that is bytes. */
    public byte[] getBytes(int index) {
        return typed(index, byte[].class);
    }

    /** An element that is an integer within the range of a {@code long}. */
    public long getLong(int index) {
        return typed(index, Long.class);
    }

    /** An element that is an integer of any size. */
    public BigInteger getBigInteger(int index) {
        return elements.get(index) instanceof Long
                ? BigInteger.valueOf(getLong(index))
                : typed(index, BigInteger.class);
    }

    /** An element that is a float of 32 bits. */
    public float getFloat(int index) {
        return typed(index, Float.class);
    }

    /** An element that is a float of 64 bits. */
    public double getDouble(int index) {
        return typed(index, Double.class);
    }

    /** An element that is a boolean. */
    public boolean getBoolean(int index) {
        return typed(index, Boolean.class);
    }

    /** An element that is a UUID. */
    public UUID getUuid(int index) {
        return typed(index, UUID.class);
    }

    /** An element that is a nested tuple. */
    public Tuple getTuple(int index) {
        return typed(index, Tuple.class);
    }

    private <T> T typed(int index, Class<T> type) {
        Object element = get(index);
        if (!type.isInstance(element)) {
            throw new IllegalArgumentException(
                    String.format(
                            "element %d of the tuple %s is no %s: call get, which returns any type",
                            index, this, type.getSimpleName()));
        }
        return type.cast(element);
    }

    /** Compares as a table orders its keys. */
    @Override
    public int compareTo(Tuple other) {
        return Arrays.compareUnsigned(packed, other.packed);
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Tuple tuple && Arrays.equals(packed, tuple.packed);
    }

    @Override
    public int hashCode() {
        return Arrays.hashCode(packed);
    }

    @Override
    public String toString() {
        return elements.stream().map(Tuple::show).collect(Collectors.joining(", ", "(", ")"));
    }

    private static String show(Object element) {
        if (element instanceof String string) {
            return '"' + Text.printable(string) + '"';
        }
        if (element instanceof byte[] array) {
            return "0x" + Text.hex(array);
        }
        return element instanceof Float ? element + "f" : String.valueOf(element);
    }
}
