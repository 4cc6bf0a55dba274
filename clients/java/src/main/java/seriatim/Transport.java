package seriatim;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.SocketChannel;

/**
 * A byte stream that never blocks. An interrupt closes only channels that do block, so any thread
 * may use it.
 */
class Transport {
    /**
     * The runtime copies all that a call is offered to native memory, however little the socket
     * takes.
     */
    private static final int SLICE = 256 << 10;

    private final SocketChannel channel;

    Transport(SocketChannel channel) {
        this.channel = channel;
    }

    final SocketChannel channel() {
        return channel;
    }

    /**
     * Receives what has arrived, and returns whether there may be more that no selector would
     * report.
     */
    boolean read(ByteBuffer into) throws IOException {
        receive(into);
        return false;
    }

    /** Sends what the socket takes, and returns whether that was all. */
    boolean write(ByteBuffer from) throws IOException {
        int end = from.limit();
        boolean full = false;
        while (!full && from.position() < end) {
            channel.write(from.limit(Math.min(end, from.position() + SLICE)));
            full = from.hasRemaining();
        }
        from.limit(end);
        return !full;
    }

    final int receive(ByteBuffer into) throws IOException {
        int count = channel.read(into.limit(Math.min(into.capacity(), into.position() + SLICE)));
        into.limit(into.capacity());
        if (count < 0) {
            throw new EOFException("the server closed the connection");
        }
        return count;
    }
}
