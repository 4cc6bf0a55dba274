package seriatim;

import java.io.EOFException;
import java.io.IOException;
import java.net.SocketAddress;
import java.net.SocketTimeoutException;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.nio.channels.UnsupportedAddressTypeException;
import java.security.InvalidAlgorithmParameterException;
import java.security.cert.CertificateException;

import javax.net.ssl.SSLEngine;

/**
 * One candidate's turn: connect, TLS and Hello. It has its own thread, because a trust manager can
 * block.
 */
final class Dial {
    private final Address address;
    private final SocketAddress target;
    private final Tls tls;
    private final boolean exposesToken;
    private final byte[] hello;
    private final long deadline;
    private Thread thread;
    private volatile boolean missing;
    private volatile boolean abandoned;
    private Selector selector;

    /** Hands the fields below to the engine. Unlike a future, it needs no memory for that. */
    private volatile boolean done;

    private SocketChannel channel;
    private Link link;
    private Throwable failure;

    Dial(Candidate candidate, ClientOptions options, byte[] hello, long deadline) {
        address = candidate.address();
        target = candidate.target();
        tls = address.isUnix() ? null : options.tls();
        exposesToken = options.needsLocalServer() && !candidate.isLocal();
        this.hello = hello;
        this.deadline = deadline;
    }

    void start(Threads threads, Runnable whenDone) {
        thread = threads.daemon("seriatim-connect", () -> run(whenDone));
        thread.start();
    }

    boolean isDone() {
        return done;
    }

    /** Whether it failed because nothing listens at the address. */
    boolean foundNothing() {
        return missing;
    }

    /** The connection, if it is ready. Otherwise it throws. */
    Link finish() throws IOException {
        if (!done) {
            throw timeout();
        }
        if (failure == null) {
            return link;
        }
        if (isAboutCertificate(failure)) {
            throw new UntrustedException(failure);
        }
        if (failure instanceof SeriatimException) {
            throw (SeriatimException) failure;
        }
        throw failure instanceof IOException ? (IOException) failure : new IOException(failure);
    }

    /** Gives it up. Whichever thread comes second closes the connection. */
    void abandon() {
        abandoned = true;
        if (done) {
            Link.closeQuietly(channel);
        } else if (thread != null) {
            thread.interrupt();
        }
    }

    private static IOException timeout() {
        return new SocketTimeoutException("no answer in time");
    }

    private void run(Runnable whenDone) {
        try (Selector own = Selector.open()) {
            selector = own;
            link = open();
        } catch (IOException | RuntimeException | Error e) {
            failure = e;
        }
        done = true;
        whenDone.run();
        if (abandoned) {
            Link.closeQuietly(channel);
        }
    }

    private Link open() throws IOException {
        if (exposesToken) {
            throw UntrustedException.ofPlainText();
        }
        boolean ownCheck = tls != null && !HostNames.runtimeCanCheck(address);
        if (ownCheck && tls.isUsers()) {
            // Its trust manager may have its own idea of names, and then that one counts.
            try {
                return greet(false);
            } catch (IOException e) {
                if (!isAboutCertificate(e)) {
                    throw e;
                }
                Link.closeQuietly(channel);
            }
        }
        return greet(ownCheck);
    }

    private static boolean isAboutCertificate(Throwable error) {
        return error != null
                && (error instanceof CertificateException
                        || error
                                instanceof
                                InvalidAlgorithmParameterException // an empty trust store
                        || isAboutCertificate(error.getCause()));
    }

    private void connect() throws IOException {
        channel = address.openChannel();
        channel.configureBlocking(false);
        if (!address.isUnix()) {
            channel.setOption(StandardSocketOptions.TCP_NODELAY, true);
            channel.setOption(StandardSocketOptions.SO_KEEPALIVE, true);
        }
        try {
            channel.connect(target);
            while (!channel.finishConnect()) {
                await(SelectionKey.OP_CONNECT);
            }
        } catch (UnsupportedAddressTypeException e) {
            missing = true;
            throw new IOException("IPv6 is turned off", e);
        } catch (IOException e) {
            missing = !(e instanceof SocketTimeoutException);
            throw e;
        }
    }

    private Link greet(boolean ownCheck) throws IOException {
        connect();
        Frames frames = new Frames();
        Transport transport = tls == null ? new Transport(channel) : secure(frames, ownCheck);
        ByteBuffer unsent = ByteBuffer.wrap(hello);
        while (!transport.write(unsent)) {
            await(SelectionKey.OP_WRITE);
        }
        Frames.Reply reply = firstReply(transport, frames);
        if (reply.isError()) {
            throw ServerException.read(reply.error());
        }
        return new Link(transport, frames, new Welcome(reply.bodyFor(Op.HELLO)));
    }

    private Frames.Reply firstReply(Transport transport, Frames frames) throws IOException {
        try {
            while (true) {
                boolean more = transport.read(frames.space());
                Frames.Reply reply = frames.next();
                if (reply != null) {
                    return reply;
                }
                if (!more) {
                    await(SelectionKey.OP_READ);
                }
            }
        } catch (EOFException e) {
            throw tls != null
                    ? e
                    : new IOException(e.getMessage() + " (check whether it requires TLS)", e);
        } catch (MalformedReplyException e) {
            throw new IOException(e.getMessage(), e); // Another member may do better.
        }
    }

    private Transport secure(Frames frames, boolean ownCheck) throws IOException {
        SSLEngine engine = tls.engineFor(address, ownCheck);
        TlsTransport transport = new TlsTransport(channel, engine);
        try {
            for (int wanted = transport.handshake(frames.space());
                    wanted != 0;
                    wanted = transport.handshake(frames.space())) {
                await(wanted);
            }
        } catch (EOFException e) {
            throw new IOException(
                    e.getMessage() + " during the TLS handshake (check that it uses TLS)", e);
        }
        tls.checkDates(engine);
        if (ownCheck) {
            HostNames.check(address.host(), engine.getSession());
        }
        return transport;
    }

    private void await(int operation) throws IOException {
        if (Time.now() >= deadline || abandoned) {
            throw timeout();
        }
        channel.register(selector, operation);
        selector.select(_ -> {}, Time.millisUntil(deadline));
    }
}
