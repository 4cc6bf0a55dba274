package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNotEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.Test;
import org.junit.function.ThrowingRunnable;

import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Random;
import java.util.Set;
import java.util.UUID;

/** The tuple encoding, against the vectors that all clients share. */
public final class TupleTest {
    private static void refused(ThrowingRunnable call) {
        assertThrows(IllegalArgumentException.class, call);
    }

    private static Tuple parse(Iterator<String> words) {
        List<Object> elements = new ArrayList<>();
        while (words.hasNext()) {
            String word = words.next();
            if (word.equals(")")) {
                break;
            }
            elements.add(word.equals("(") ? parse(words) : parseElement(word));
        }
        return Tuple.from(elements);
    }

    private static Object parseElement(String word) {
        String[] typeAndValue = word.split(":", 2);
        if (typeAndValue.length == 1) {
            return word.equals("null") ? null : Boolean.valueOf(word);
        }
        if (typeAndValue[0].equals("int")) {
            return new BigInteger(typeAndValue[1]);
        }
        ByteBuffer bytes = ByteBuffer.wrap(Checkout.unhex(typeAndValue[1]));
        return switch (typeAndValue[0]) {
            case "bytes" -> bytes.array();
            case "text" -> new String(bytes.array(), StandardCharsets.UTF_8);
            case "float32" -> bytes.getFloat();
            case "float64" -> bytes.getDouble();
            case "uuid" -> new UUID(bytes.getLong(), bytes.getLong());
            default -> throw new AssertionError(word);
        };
    }

    /** Two tuples are equal if their bytes are, so the text compares the unpacked elements. */
    @Test
    public void sharedVectorsPackUnpackAndSort() {
        Set<String> kinds = new HashSet<>();
        Tuple previous = null;
        for (String line : Checkout.read("formats/wire/tuples.txt").split("\n")) {
            if (line.isEmpty() || line.startsWith("#")) {
                continue;
            }
            Iterator<String> words = Arrays.asList(line.split(" ")).iterator();
            String kind = words.next();
            byte[] bytes = Checkout.unhex(words.next().replace("-", ""));
            kinds.add(kind);
            if (kind.equals("invalid")) {
                assertThrows(line, IllegalArgumentException.class, () -> Tuple.unpack(bytes));
                continue;
            }
            Tuple tuple = parse(words);
            assertEquals(line, tuple, Tuple.unpack(bytes));
            assertEquals(line, tuple.toString(), Tuple.unpack(bytes).toString());
            assertEquals(line, !kind.equals("accepted"), Arrays.equals(bytes, tuple.pack()));
            if (!kind.equals("accepted")) {
                assertTrue(line, previous == null || previous.compareTo(tuple) < 0);
                previous = tuple;
            }
        }
        assertEquals(Set.of("valid", "big", "accepted", "invalid"), kinds);
    }

    /** Otherwise two keys would read as the same tuple. */
    @Test
    public void randomBytesAreRefusedOrPackAgainUnchanged() {
        byte[] alphabet = Checkout.unhex("00 00 ff 01 02 05 0b 12 13 14 15 16 1d 20 26 61 80");
        Random random = new Random(1);
        int accepted = 0;
        for (int round = 0; round < 20_000; round++) {
            byte[] bytes = new byte[random.nextInt(8)];
            for (int at = 0; at < bytes.length; at++) {
                bytes[at] = alphabet[random.nextInt(alphabet.length)];
            }
            Tuple tuple;
            try {
                tuple = Tuple.unpack(bytes);
            } catch (IllegalArgumentException _) {
                continue;
            }
            assertArrayEquals(bytes, tuple.pack());
            accepted++;
        }
        assertTrue(accepted > 1000);
    }

    /** The type of an integer is no part of the key, but that of a float is. */
    @Test
    public void integersOfAllTypesAreOneKey() {
        assertEquals(
                Tuple.of(7L, 7L, 7L, 7L), Tuple.of((byte) 7, (short) 7, 7, BigInteger.valueOf(7)));
        assertEquals(7, Tuple.of(BigInteger.valueOf(7)).getLong(0));
        assertEquals(BigInteger.valueOf(7), Tuple.of(7).getBigInteger(0));
        assertNotEquals(Tuple.of(7), Tuple.of(7.0));
        assertNotEquals(Tuple.of(7f), Tuple.of(7.0));
    }

    /** A caller's array, passed in or handed out, cannot change a key. */
    @Test
    public void tupleIsImmutable() {
        byte[] bytes = {1};
        Tuple tuple = Tuple.of(bytes, null);
        bytes[0]++;
        tuple.getBytes(0)[0]++;
        ((byte[]) tuple.toList().get(0))[0]++;
        tuple.pack()[1]++;
        assertEquals("(0x01, null, \"a\", (true))", tuple.append("a", Tuple.of(true)).toString());
        assertEquals(Tuple.of(new byte[] {1}, null), tuple);
    }

    /** No element is converted silently. */
    @Test
    public void otherElementsAndWrongGettersAreRefused() {
        refused(() -> Tuple.of(BigDecimal.ONE));
        refused(() -> Tuple.of('c'));
        refused(() -> Tuple.of("\ud800"));
        refused(() -> Tuple.of(BigInteger.ONE.shiftLeft(255 * 8)));
        refused(() -> Tuple.of("7").getLong(0));
        refused(() -> Tuple.of(BigInteger.ONE.shiftLeft(63)).getLong(0));
        Tuple deep = Tuple.of();
        for (int level = 0; level < 32; level++) {
            deep = Tuple.of(deep);
        }
        Tuple deepest = deep;
        refused(() -> Tuple.of(deepest));
    }

    /** The bytes of the second tuple start with those of the first. */
    @Test
    public void tuplePrefixLeavesOutLongerText() {
        Range range = Range.of("t").prefix(Tuple.of("a"));
        assertTrue(range.contains(Tuple.of("a").pack()));
        assertTrue(range.contains(Tuple.of("a", UUID.randomUUID()).pack()));
        assertFalse(range.contains(Tuple.of("a\0b").pack()));
        assertFalse(range.end(Tuple.of("z")).contains(Tuple.of("a\0b").pack()));
    }
}
