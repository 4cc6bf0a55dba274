package seriatim;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;

/**
 * A growing buffer that takes the protocol's encodings. Every write has one, and a {@link
 * ByteBuffer} would be larger than most writes.
 */
final class Encoder {
    private static final VarHandle INT =
            MethodHandles.byteArrayViewVarHandle(int[].class, ByteOrder.LITTLE_ENDIAN);
    private static final VarHandle LONG =
            MethodHandles.byteArrayViewVarHandle(long[].class, ByteOrder.LITTLE_ENDIAN);

    private byte[] bytes;
    private int size;

    Encoder() {
        this(64);
    }

    Encoder(int capacity) {
        bytes = new byte[capacity];
    }

    /** Adds this many bytes, and returns their offset. It may replace the array. */
    private int reserve(int count) {
        if (bytes.length - size < count) {
            bytes = Arrays.copyOf(bytes, Math.max(Math.addExact(size, count), 2 * bytes.length));
        }
        size += count;
        return size - count;
    }

    private Encoder copy(byte[] source, int count) {
        int at = reserve(count);
        System.arraycopy(source, 0, bytes, at, count);
        return this;
    }

    Encoder u8(int value) {
        int at = reserve(1);
        bytes[at] = (byte) value;
        return this;
    }

    Encoder u16(int value) {
        return u8(value).u8(value >> 8);
    }

    Encoder u64(long value) {
        int at = reserve(8);
        LONG.set(bytes, at, value);
        return this;
    }

    Encoder varint(long value) {
        long rest = value;
        while ((rest & ~0x7FL) != 0) {
            u8((int) rest | 0x80);
            rest >>>= 7;
        }
        return u8((int) rest);
    }

    Encoder bytes(byte[] value) {
        return copy(value, value.length);
    }

    Encoder text(String value) {
        return sized(value.getBytes(StandardCharsets.UTF_8));
    }

    /** Writes the length, and then the bytes. */
    Encoder sized(byte[] value) {
        return varint(value.length).bytes(value);
    }

    /** Writes a flag, and then the length and the bytes unless they are null. */
    Encoder optional(byte[] value) {
        return value == null ? u8(0) : u8(1).sized(value);
    }

    Encoder append(Encoder other) {
        return copy(other.bytes, other.size);
    }

    /** Writes a frame's header, and returns the argument for {@link #endFrame}. */
    int startFrame(Op op, int flags, long id) {
        int start = reserve(Integer.BYTES);
        u8(op.code()).u8(flags).u16(0).u64(id);
        return start;
    }

    /** Fills in the length of the body, and returns it. */
    int endFrame(int start) {
        int length = size() - start - Frames.HEADER;
        INT.set(bytes, start, length);
        return length;
    }

    int size() {
        return size;
    }

    int firstByte() {
        return bytes[0] & 0xFF;
    }

    void truncate(int kept) {
        size = kept;
    }

    /** A view of the bytes from this offset on. */
    ByteBuffer from(int offset) {
        return ByteBuffer.wrap(bytes, offset, size - offset);
    }

    byte[] toArray() {
        return Arrays.copyOf(bytes, size);
    }
}
