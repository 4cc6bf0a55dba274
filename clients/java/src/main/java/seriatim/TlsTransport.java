package seriatim;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.SocketChannel;

import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult;
import javax.net.ssl.SSLException;

/** TLS over a channel that never blocks. */
final class TlsTransport extends Transport {
    private static final int CAPACITY = 64 << 10;

    private final SSLEngine engine;
    private final ByteBuffer received = ByteBuffer.allocate(CAPACITY);
    private final ByteBuffer unsent = ByteBuffer.allocate(CAPACITY).flip();
    private boolean justReceived;

    TlsTransport(SocketChannel channel, SSLEngine engine) throws SSLException {
        super(channel);
        this.engine = engine;
        engine.beginHandshake();
    }

    /**
     * Continues the handshake. Returns the selector's operation to wait for, or 0 when it is
     * complete.
     */
    int handshake(ByteBuffer plain) throws IOException {
        while (write(ByteBuffer.allocate(0))) {
            if (engine.getHandshakeStatus() == SSLEngineResult.HandshakeStatus.NOT_HANDSHAKING) {
                return 0;
            }
            if (!unwrap(plain) && receive(received) == 0) {
                return SelectionKey.OP_READ;
            }
        }
        return SelectionKey.OP_WRITE;
    }

    @Override
    boolean read(ByteBuffer into) throws IOException {
        // One record at a time: the replies in it are delivered even if the next one ends the
        // stream.
        if (unwrap(into)) {
            return true;
        }
        // One read for each report of the selector, so that a flood cannot hold up the timers.
        justReceived = !justReceived && receive(received) > 0;
        return justReceived;
    }

    /** Decrypts one record, if a whole one has arrived. */
    private boolean unwrap(ByteBuffer into) throws IOException {
        if (received.position() == 0) {
            return false;
        }
        SSLEngineResult result = engine.unwrap(received.flip(), into);
        received.compact();
        if (result.getStatus() == SSLEngineResult.Status.BUFFER_UNDERFLOW) {
            return false;
        }
        check(result);
        return true;
    }

    @Override
    boolean write(ByteBuffer from) throws IOException {
        while (super.write(unsent)) {
            if (!from.hasRemaining()
                    && engine.getHandshakeStatus() != SSLEngineResult.HandshakeStatus.NEED_WRAP) {
                return true;
            }
            SSLEngineResult result = engine.wrap(from, unsent.clear());
            unsent.flip();
            check(result);
        }
        return false;
    }

    private void check(SSLEngineResult result) throws IOException {
        if (result.getStatus() == SSLEngineResult.Status.CLOSED) {
            throw new EOFException("the server closed the connection");
        }
        if (result.getStatus() != SSLEngineResult.Status.OK) {
            throw new SSLException("a TLS record is too large");
        }
        boolean progress = result.bytesConsumed() + result.bytesProduced() > 0;
        for (Runnable task = engine.getDelegatedTask();
                task != null;
                task = engine.getDelegatedTask()) {
            task.run();
            progress = true;
        }
        if (!progress && result.getHandshakeStatus() != SSLEngineResult.HandshakeStatus.FINISHED) {
            throw new SSLException("the server began a second TLS handshake");
        }
    }
}
