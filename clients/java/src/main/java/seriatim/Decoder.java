package seriatim;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;

/** Reads the protocol's encodings. It checks every length against the bytes that are there. */
final class Decoder {
    private final ByteBuffer buffer;

    Decoder(byte[] bytes, int offset, int length) {
        buffer = ByteBuffer.wrap(bytes, offset, length).order(ByteOrder.LITTLE_ENDIAN);
    }

    static MalformedReplyException malformed(String what) {
        return new MalformedReplyException(
                "the reply has " + what + ": check that the address is that of a Seriatim server");
    }

    private ByteBuffer need(long bytes) {
        if (bytes < 0 || bytes > buffer.remaining()) {
            throw malformed("too few bytes");
        }
        return buffer;
    }

    int remaining() {
        return buffer.remaining();
    }

    void end() {
        if (buffer.hasRemaining()) {
            throw malformed("too many bytes");
        }
    }

    int u8() {
        return need(1).get() & 0xFF;
    }

    boolean flag() {
        int value = u8();
        if (value > 1) {
            throw malformed("a flag of " + value);
        }
        return value == 1;
    }

    int u16() {
        return need(2).getShort() & 0xFFFF;
    }

    long u32() {
        return Integer.toUnsignedLong(need(4).getInt());
    }

    long u64() {
        return need(8).getLong();
    }

    /** Takes a u64 off the end. */
    long lastU64() {
        int at = need(8).limit() - 8;
        long value = buffer.getLong(at);
        buffer.limit(at);
        return value;
    }

    long varint() {
        long value = 0;
        for (int shift = 0; ; shift += 7) {
            int next = u8();
            if (shift == 63 && next > 1) {
                throw malformed("a number of more than 64 bits");
            }
            value |= (next & 0x7FL) << shift;
            if (next < 0x80) {
                return value;
            }
        }
    }

    /** A varint for a message. */
    String number() {
        return Long.toUnsignedString(varint());
    }

    long zigzag() {
        return unzigzag(varint());
    }

    static long unzigzag(long value) {
        return value >>> 1 ^ -(value & 1);
    }

    /** The number of items that follow, each of at least one byte. */
    int count() {
        long count = varint();
        need(count);
        return (int) count;
    }

    byte[] bytes(long length) {
        need(length);
        byte[] bytes = new byte[(int) length];
        buffer.get(bytes);
        return bytes;
    }

    byte[] sized() {
        return bytes(varint());
    }

    /** Null if the flag says that there are no bytes. */
    byte[] optional() {
        return flag() ? sized() : null;
    }

    String text() {
        return Text.decode(sized()).orElseThrow(() -> malformed("text that is not UTF-8"));
    }

    /** Reads a count, and that many items. */
    <T> List<T> counted(Function<Decoder, T> reader) {
        List<T> items = new ArrayList<>();
        for (int left = count(); left > 0; left--) {
            items.add(reader.apply(this));
        }
        return items;
    }

    /** Reads items up to the end of the body. */
    <T> List<T> each(Function<Decoder, T> reader) {
        List<T> items = new ArrayList<>();
        while (buffer.hasRemaining()) {
            items.add(reader.apply(this));
        }
        return items;
    }
}
