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
import java.security.cert.CertificateException;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

import javax.net.ssl.SSLEngine;

/**
 * One attempt to connect, up to the reply to the Hello. It has its own thread, because the name
 * service and a trust manager can block.
 */
final class Dial {
    private final Address address;
    private final Tls tls;
    private final byte[] hello;
    private final long deadline;
    private final CompletableFuture<Link> result = new CompletableFuture<>();
    private final Thread thread = Threads.daemon("seriatim-connect", this::run);
    private volatile boolean missing;
    private Selector selector;
    private SocketChannel channel;

    Dial(Address address, Tls tls, byte[] hello, long deadline) {
        this.address = address;
        this.tls = address.isUnix() ? null : tls;
        this.hello = hello;
        this.deadline = deadline;
    }

    void start(Runnable whenDone) {
        result.whenComplete((link, error) -> whenDone.run());
        thread.start();
    }

    long deadline() {
        return deadline;
    }

    boolean isDone() {
        return result.isDone();
    }

    /** Whether it failed because nothing listens at the address. */
    boolean foundNothing() {
        return missing;
    }

    /**
     * The connection, if it is ready. Otherwise it throws, and an attempt that is still running is
     * given up.
     */
    Link finish() throws IOException {
        if (!result.isDone() && result.completeExceptionally(timeout())) {
            thread.interrupt();
        }
        try {
            return result.join();
        } catch (CompletionException e) {
            if (e.getCause() instanceof SeriatimException) {
                throw (SeriatimException) e.getCause();
            }
            String advice =
                    missing ? " (check the address, or start a server with `seriatim serve`)" : "";
            String reason = Objects.toString(e.getCause().getMessage(), e.getCause().toString());
            throw new IOException(
                    "cannot connect to " + address + ": " + reason + advice, e.getCause());
        }
    }

    /** Gives it up, and closes the connection if there is one. */
    void abandon() {
        result.cancel(false);
        result.thenAccept(Link::close);
        thread.interrupt();
    }

    private static IOException timeout() {
        return new SocketTimeoutException("no answer in time");
    }

    private void run() {
        try {
            Link link;
            try (Selector own = Selector.open()) {
                selector = own;
                connect();
                link = greet();
            }
            if (result.complete(link)) {
                return;
            }
        } catch (IOException | RuntimeException e) {
            result.completeExceptionally(
                    isAboutCertificate(e) ? new UntrustedException(address, e) : e);
        }
        Link.closeQuietly(channel);
    }

    private static boolean isAboutCertificate(Throwable error) {
        return error != null
                && (error instanceof CertificateException || isAboutCertificate(error.getCause()));
    }

    /**
     * Connects to the first of a host's addresses that accepts. Each gets an equal share of the
     * remaining time.
     */
    private void connect() throws IOException {
        try {
            List<SocketAddress> targets = address.resolve();
            for (int i = 0; ; i++) {
                try {
                    connect(
                            targets.get(i),
                            Time.now() + (deadline - Time.now()) / (targets.size() - i));
                    return;
                } catch (IOException e) {
                    Link.closeQuietly(channel);
                    if (i + 1 == targets.size()) {
                        throw e;
                    }
                }
            }
        } catch (IOException e) {
            missing = !(e instanceof SocketTimeoutException);
            throw e;
        }
    }

    private void connect(SocketAddress target, long until) throws IOException {
        channel = address.openChannel();
        channel.configureBlocking(false);
        if (!address.isUnix()) {
            channel.setOption(StandardSocketOptions.TCP_NODELAY, true);
            channel.setOption(StandardSocketOptions.SO_KEEPALIVE, true);
        }
        try {
            channel.connect(target);
        } catch (UnsupportedAddressTypeException e) {
            throw new IOException("IPv6 is turned off", e);
        }
        while (!channel.finishConnect()) {
            await(SelectionKey.OP_CONNECT, until);
        }
    }

    private Link greet() throws IOException {
        Frames frames = new Frames();
        Transport transport = tls == null ? new Transport(channel) : secure(frames);
        ByteBuffer unsent = ByteBuffer.wrap(hello);
        while (!transport.write(unsent)) {
            await(SelectionKey.OP_WRITE, deadline);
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
                    await(SelectionKey.OP_READ, deadline);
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

    private Transport secure(Frames frames) throws IOException {
        SSLEngine engine = tls.engineFor(address);
        TlsTransport transport = new TlsTransport(channel, engine);
        try {
            for (int wanted = transport.handshake(frames.space());
                    wanted != 0;
                    wanted = transport.handshake(frames.space())) {
                await(wanted, deadline);
            }
        } catch (EOFException e) {
            throw new IOException(
                    e.getMessage() + " during the TLS handshake (check that it uses TLS)", e);
        }
        tls.checkDates(engine);
        return transport;
    }

    private void await(int operation, long until) throws IOException {
        if (Time.now() >= until || result.isDone()) {
            throw timeout();
        }
        channel.register(selector, operation);
        selector.select(key -> {}, Time.millisUntil(until));
    }
}
