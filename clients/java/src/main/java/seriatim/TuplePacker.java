package seriatim;

import java.math.BigInteger;
import java.util.List;
import java.util.UUID;

/** Writes FoundationDB's tuple encoding. formats/wire/tuples.txt has examples of every type. */
final class TuplePacker {
    static final int NULL = 0x00;
    static final int BYTES = 0x01;
    static final int TEXT = 0x02;
    static final int NESTED = 0x05;
    static final int NEGATIVE_BIG = 0x0B;
    static final int ZERO = 0x14;
    static final int POSITIVE_BIG = 0x1D;
    static final int FLOAT = 0x20;
    static final int DOUBLE = 0x21;
    static final int FALSE = 0x26;
    static final int TRUE = 0x27;
    static final int UUID_CODE = 0x30;

    /** Ends bytes, text and a nested tuple, unless {@link #ESCAPE} follows. */
    static final int END = 0x00;

    /** No element starts with this byte. */
    static final int ESCAPE = 0xFF;

    static final int DEPTH_MAX = 32;

    private static final int INTEGER_BYTES_MAX = 255;

    private final Encoder out = new Encoder();

    private TuplePacker() {}

    static byte[] pack(List<Object> elements) {
        TuplePacker packer = new TuplePacker();
        for (Object element : elements) {
            packer.element(element, 0);
        }
        return packer.out.toArray();
    }

    private void element(Object element, int depth) {
        switch (element) {
            case null -> {
                out.u8(NULL);
                if (depth > 0) {
                    out.u8(ESCAPE);
                }
            }
            case String text -> escaped(TEXT, Arguments.utf8("the text in a tuple", text));
            case byte[] bytes -> escaped(BYTES, bytes);
            case Long number -> integer(number);
            case BigInteger number -> bigInteger(number);
            case Float number -> {
                // The flipped bits make the bytes sort as the numbers do.
                int bits = Float.floatToRawIntBits(number);
                out.u8(FLOAT);
                bigEndian(bits < 0 ? ~bits : bits ^ Integer.MIN_VALUE, Integer.BYTES);
            }
            case Double number -> {
                long bits = Double.doubleToRawLongBits(number);
                out.u8(DOUBLE);
                bigEndian(bits < 0 ? ~bits : bits ^ Long.MIN_VALUE, Long.BYTES);
            }
            case Boolean flag -> out.u8(flag ? TRUE : FALSE);
            case UUID uuid -> {
                out.u8(UUID_CODE);
                bigEndian(uuid.getMostSignificantBits(), Long.BYTES);
                bigEndian(uuid.getLeastSignificantBits(), Long.BYTES);
            }
            case Tuple tuple -> nested(tuple, depth + 1);
            default ->
                    throw new IllegalArgumentException(
                            "a tuple cannot hold a "
                                    + element.getClass().getTypeName()
                                    + ": pass a String, a byte[], an integer, a Float, a Double, a"
                                    + " Boolean, a UUID, a Tuple or null");
        }
    }

    private void nested(Tuple tuple, int depth) {
        Arguments.require(
                depth <= DEPTH_MAX, "a tuple may have at most 32 levels of nested tuples");
        out.u8(NESTED);
        for (Object element : tuple.elements()) {
            element(element, depth);
        }
        out.u8(END);
    }

    private void escaped(int code, byte[] bytes) {
        out.u8(code);
        for (byte each : bytes) {
            out.u8(each);
            if (each == END) {
                out.u8(ESCAPE);
            }
        }
        out.u8(END);
    }

    private void integer(long value) {
        // As an unsigned number, this is also right for Long.MIN_VALUE.
        long magnitude = Math.abs(value);
        int length = Long.BYTES - Long.numberOfLeadingZeros(magnitude) / Byte.SIZE;
        out.u8(value < 0 ? ZERO - length : ZERO + length);
        bigEndian(value < 0 ? ~magnitude : magnitude, length);
    }

    private void bigInteger(BigInteger value) {
        boolean negative = value.signum() < 0;
        int flip = negative ? 0xFF : 0;
        int length = lengthOf(value.abs());
        Arguments.require(
                length <= INTEGER_BYTES_MAX, "an integer in a tuple may have at most 255 bytes");
        if (length <= Long.BYTES) {
            out.u8(negative ? ZERO - length : ZERO + length);
        } else {
            out.u8(negative ? NEGATIVE_BIG : POSITIVE_BIG).u8(length ^ flip);
        }
        // The array may start with an extra byte for the sign.
        byte[] magnitude = value.abs().toByteArray();
        for (int at = magnitude.length - length; at < magnitude.length; at++) {
            out.u8(magnitude[at] ^ flip);
        }
    }

    /** The fewest bytes that hold a number that is not negative. */
    static int lengthOf(BigInteger magnitude) {
        return (magnitude.bitLength() + Byte.SIZE - 1) / Byte.SIZE;
    }

    private void bigEndian(long bits, int length) {
        for (int left = length - 1; left >= 0; left--) {
            out.u8((int) (bits >>> left * Byte.SIZE));
        }
    }
}
