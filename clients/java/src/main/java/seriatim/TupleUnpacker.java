package seriatim;

import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;

/** Reads what {@link TuplePacker} writes. */
final class TupleUnpacker {
    private final ByteBuffer in;

    private TupleUnpacker(byte[] packed) {
        in = ByteBuffer.wrap(packed);
    }

    static Tuple unpack(byte[] packed) {
        TupleUnpacker unpacker = new TupleUnpacker(packed);
        List<Object> elements = new ArrayList<>();
        while (unpacker.in.hasRemaining()) {
            elements.add(unpacker.element(unpacker.nextByte(), 0));
        }
        return new Tuple(elements);
    }

    private static IllegalArgumentException invalid(String what) {
        return new IllegalArgumentException(
                "the bytes are not a packed tuple, as they have "
                        + what
                        + ": read them as text or bytes");
    }

    private ByteBuffer need(int bytes) {
        if (in.remaining() < bytes) {
            throw invalid("an incomplete element");
        }
        return in;
    }

    private int nextByte() {
        return need(1).get() & 0xFF;
    }

    /**
     * Whether a byte that was just read ends its element. Skips the escape of one that does not.
     */
    private boolean isEnd(int read) {
        if (read != TuplePacker.END) {
            return false;
        }
        if (in.hasRemaining() && in.get(in.position()) == (byte) TuplePacker.ESCAPE) {
            in.get();
            return false;
        }
        return true;
    }

    private Object element(int code, int depth) {
        switch (code) {
            case TuplePacker.NULL -> {
                return null;
            }
            case TuplePacker.BYTES -> {
                return escaped();
            }
            case TuplePacker.TEXT -> {
                return Text.decode(escaped()).orElseThrow(() -> invalid("text that is not UTF-8"));
            }
            case TuplePacker.NESTED -> {
                return nested(depth + 1);
            }
            case TuplePacker.FLOAT -> {
                int narrow = need(Integer.BYTES).getInt();
                return Float.intBitsToFloat(narrow < 0 ? narrow ^ Integer.MIN_VALUE : ~narrow);
            }
            case TuplePacker.DOUBLE -> {
                long wide = need(Long.BYTES).getLong();
                return Double.longBitsToDouble(wide < 0 ? wide ^ Long.MIN_VALUE : ~wide);
            }
            case TuplePacker.FALSE -> {
                return false;
            }
            case TuplePacker.TRUE -> {
                return true;
            }
            case TuplePacker.UUID_CODE -> {
                return new UUID(need(2 * Long.BYTES).getLong(), in.getLong());
            }
            default -> {
                if (code < TuplePacker.NEGATIVE_BIG || code > TuplePacker.POSITIVE_BIG) {
                    throw invalid(String.format("the unknown type 0x%02x", code));
                }
                return integer(code);
            }
        }
    }

    private byte[] escaped() {
        Encoder bytes = new Encoder();
        for (int read = nextByte(); !isEnd(read); read = nextByte()) {
            bytes.u8(read);
        }
        return bytes.toArray();
    }

    private Tuple nested(int depth) {
        if (depth > TuplePacker.DEPTH_MAX) {
            throw invalid("more than 32 levels of nested tuples");
        }
        List<Object> elements = new ArrayList<>();
        for (int code = nextByte(); !isEnd(code); code = nextByte()) {
            elements.add(element(code, depth));
        }
        return new Tuple(elements);
    }

    private Object integer(int code) {
        boolean negative = code < TuplePacker.ZERO;
        boolean big = code == TuplePacker.NEGATIVE_BIG || code == TuplePacker.POSITIVE_BIG;
        int flip = negative ? 0xFF : 0;
        byte[] bytes = new byte[big ? nextByte() ^ flip : Math.abs(code - TuplePacker.ZERO)];
        for (int at = 0; at < bytes.length; at++) {
            bytes[at] = (byte) (nextByte() ^ flip);
        }
        BigInteger magnitude = new BigInteger(1, bytes);
        // Some bindings of FoundationDB write 2^64-1 in the big form, although it has 8 bytes.
        boolean mayBeBig = bytes.length > Long.BYTES || magnitude.bitCount() == Long.SIZE;
        if (TuplePacker.lengthOf(magnitude) < bytes.length || big && !mayBeBig) {
            throw invalid("an integer that is longer than necessary");
        }
        BigInteger value = negative ? magnitude.negate() : magnitude;
        return value.bitLength() < Long.SIZE ? Long.valueOf(value.longValue()) : value;
    }
}
