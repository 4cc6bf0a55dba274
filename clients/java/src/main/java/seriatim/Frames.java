package seriatim;

import java.io.ByteArrayOutputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;

/**
 * Cuts received bytes into replies, and joins those that were split. Its buffers grow only with the
 * bytes received.
 */
final class Frames {
    static final int HEADER = 16;
    static final int BODY_MAX = 16 << 20;
    static final int ERROR = 0xFF;
    static final int CHAINED = 2;

    private static final int MORE = 1;
    private static final int REPLY_MAX = 512 << 20;
    private static final int CAPACITY = 64 << 10;

    /** The first bytes of an HTTP response, read as the length of a frame. */
    private static final int HTTP = 'H' | 'T' << 8 | 'T' << 16 | 'P' << 24;

    /** One reply. Its body is valid until the next call of {@link Frames#space}. */
    static final class Reply {
        private final int op;
        private final long id;
        private final int flags;
        private final Decoder body;

        private Reply(int op, int flags, long id, Decoder body) {
            this.op = op;
            this.flags = flags;
            this.id = id;
            this.body = body;
        }

        boolean isError() {
            return op == ERROR;
        }

        long id() {
            return id;
        }

        Decoder error() {
            return body;
        }

        /** Takes the pointer of a spare off the end of the body. Returns 0 if there is none. */
        long takeSpare(boolean wasAskedFor) {
            if (flags != CHAINED) {
                return 0;
            }
            if (!wasAskedFor) {
                throw Decoder.malformed("a spare that was not asked for");
            }
            long pointer = body.lastU64();
            if (pointer == 0) {
                throw Decoder.malformed("a spare without a pointer");
            }
            return pointer;
        }

        Decoder bodyFor(Op request) {
            if (op != request.replyCode()) {
                throw Decoder.malformed("op " + op + " for a request with op " + request.code());
            }
            return body;
        }
    }

    private ByteBuffer buffer = allocate(CAPACITY);
    private int start;
    private ByteArrayOutputStream joined;
    private int joinedOp;
    private long joinedId;

    private static ByteBuffer allocate(int capacity) {
        return ByteBuffer.allocate(capacity).order(ByteOrder.LITTLE_ENDIAN);
    }

    /** The buffer to receive into, with room for at least one TLS record. */
    ByteBuffer space() {
        if (start == buffer.position()) {
            buffer = buffer.capacity() > CAPACITY ? allocate(CAPACITY) : buffer.clear();
            start = 0;
        } else if (buffer.remaining() < CAPACITY / 2) {
            int kept = buffer.position() - start;
            buffer = allocate(Math.max(CAPACITY, 2 * kept)).put(buffer.array(), start, kept);
            start = 0;
        }
        return buffer;
    }

    /** The next complete reply, or null. */
    Reply next() {
        while (buffer.position() - start >= HEADER) {
            int length = buffer.getInt(start);
            int op = buffer.get(start + 4) & 0xFF;
            int flags = buffer.get(start + 5) & 0xFF;
            long id = buffer.getLong(start + 8);
            if (length == HTTP) {
                throw new MalformedReplyException(
                        "the peer speaks HTTP, so this may be the admin port: use the client port,"
                                + " which is usually one lower");
            }
            if (length < 0
                    || length > BODY_MAX
                    || op < 0x80
                    || flags > (op == ERROR || op == Op.HELLO.replyCode() ? MORE : MORE | CHAINED)
                    || buffer.getShort(start + 6) != 0) {
                throw Decoder.malformed("an invalid header");
            }
            int body = start + HEADER;
            if (buffer.position() - body < length) {
                return null;
            }
            start = body + length;
            boolean isLast = (flags & MORE) == 0;
            if (joined == null && isLast) {
                return new Reply(op, flags, id, new Decoder(buffer.array(), body, length));
            }
            join(op, id, body, length);
            if (isLast) {
                byte[] whole = joined.toByteArray();
                joined = null;
                return new Reply(op, flags, id, new Decoder(whole, 0, whole.length));
            }
        }
        return null;
    }

    private void join(int op, long id, int body, int length) {
        if (joined == null) {
            joined = new ByteArrayOutputStream();
            joinedOp = op;
            joinedId = id;
        }
        if (op != joinedOp || id != joinedId) {
            throw Decoder.malformed("another frame in place of its continuation");
        }
        if (joined.size() + length > REPLY_MAX) {
            throw Decoder.malformed("more than 512 MiB");
        }
        joined.write(buffer.array(), body, length);
    }
}
