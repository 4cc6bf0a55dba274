package seriatim;

import java.io.Closeable;
import java.io.IOException;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** One connection, and the requests on it that await replies. The engine's lock guards it. */
final class Link {
    /**
     * With this much unsent, further calls wait in the engine, where they can still expire without
     * a trace.
     */
    private static final int BACKLOG_MAX = 64 << 10;

    private final Transport transport;
    private final Frames frames;
    private final Welcome server;
    private final Map<Long, Exchange> awaited = new LinkedHashMap<>();
    private Encoder out = new Encoder();
    private int awaitedCalls;
    private int written;
    private boolean blocked;
    private SelectionKey key;
    private Loan loan;
    private boolean lent;
    private long lastId = 1; // the Hello's
    private long silentSince;
    private boolean pinged;

    Link(Transport transport, Frames frames, Welcome server) {
        this.transport = transport;
        this.frames = frames;
        this.server = server;
    }

    void register(Selector selector) throws IOException {
        key = transport.channel().register(selector, SelectionKey.OP_READ);
    }

    /** Leaves the waiting for input to callers. Returns null if there is no descriptor for that. */
    Loan lend() {
        try {
            loan = loan == null ? new Loan(transport.channel()) : loan;
        } catch (IOException _) {
            return null;
        }
        lent = true;
        loan.start();
        watch();
        return loan;
    }

    /** Returns false if it was not lent. */
    boolean takeBack() {
        if (!lent) {
            return false;
        }
        lent = false;
        loan.end();
        watch();
        return true;
    }

    private void watch() {
        key.interestOps((lent ? 0 : SelectionKey.OP_READ) | (blocked ? SelectionKey.OP_WRITE : 0));
    }

    Welcome server() {
        return server;
    }

    /** In the order in which they were sent. */
    Collection<Exchange> awaited() {
        return awaited.values();
    }

    /** The number of calls in those requests, including the ones that have left. */
    int awaitedCalls() {
        return awaitedCalls;
    }

    boolean hasRoom() {
        return out.size() < BACKLOG_MAX;
    }

    boolean isBlocked() {
        return blocked;
    }

    /** Buffers the request of these calls. If it exceeds the server's limit, they fail instead. */
    void send(List<Call<?>> calls, Session.Known known, long now) {
        Call<?> first = calls.get(0);
        Exchange exchange = new Exchange(first.op(), calls, now, known);
        int start = out.startFrame(exchange.op(), first.frameFlags(), ++lastId);
        first.encode(out, exchange);
        int length = out.endFrame(start);
        if (length > server.bodyLimit()) {
            out.truncate(start);
            calls.forEach(call ->
                    call.tooLarge(
                            "the request has "
                                    + length
                                    + " bytes, and the limit is "
                                    + server.bodyLimit()));
            return;
        }
        if (awaited.isEmpty() && !pinged) {
            silentSince = now;
        }
        awaited.put(lastId, exchange);
        awaitedCalls += calls.size();
        calls.forEach(Call::sent);
    }

    /** Writes what the socket takes, and returns whether that was all. */
    boolean flush() throws IOException {
        ByteBuffer unsent = out.from(written);
        boolean all = transport.write(unsent);
        written = all ? 0 : unsent.position();
        if (all && out.size() > 2 * BACKLOG_MAX) {
            out = new Encoder();
        } else if (all) {
            out.truncate(0);
        }
        if (blocked == all) {
            blocked = !all;
            watch();
        }
        return all;
    }

    /**
     * Hands the replies that have arrived to their calls. Returns whether the server served a
     * request other than a ping.
     *
     * @throws SeriatimException if the server ends the connection with an error, or breaks the
     *     framing
     */
    boolean receive(long now) throws IOException {
        boolean served = deliverAll();
        boolean more = true;
        while (more) {
            more = transport.read(frames.space());
            served |= deliverAll();
        }
        silentSince = now;
        pinged = false;
        return served;
    }

    private boolean deliverAll() {
        boolean served = false;
        for (Frames.Reply reply = frames.next(); reply != null; reply = frames.next()) {
            if (reply.isError()) {
                refuse(reply);
            } else {
                served |= deliver(reply);
            }
        }
        return served;
    }

    private void refuse(Frames.Reply reply) {
        ServerException error = ServerException.read(reply.error());
        Exchange exchange = awaited.remove(reply.id());
        if (exchange != null) {
            awaitedCalls -= exchange.calls().size();
            exchange.calls().forEach(call -> call.refused(error));
        }
        if (error.closes() || reply.id() == 0) {
            throw error;
        }
    }

    private boolean deliver(Frames.Reply reply) {
        Exchange exchange = awaited.get(reply.id());
        if (exchange == null) {
            return false; // repeated, or the reply to a probe
        }
        try {
            Call<?> first = exchange.calls().get(0);
            Decoder body = reply.bodyFor(exchange.op());
            long spare = reply.takeSpare(first.spareOptions() != null);
            if (spare != 0) {
                first.engine().keepSpare(first.spareOptions(), spare);
            }
            first.reply(body, exchange);
        } catch (SeriatimException e) {
            exchange.calls().forEach(call -> call.giveUp(e));
        }
        awaited.remove(reply.id());
        awaitedCalls -= exchange.calls().size();
        return exchange.op() != Op.PING;
    }

    /**
     * Pings a silent server while transactions are open, and returns when to check again. A machine
     * that fails closes no connection, and its successor ends the transactions unless the client
     * reconnects within the grace period. {@link #checkHealth} throws if the ping gets no reply.
     */
    long heartbeat(long now, long silenceTimeout, boolean hasOpenTransactions) {
        if (now < silentSince + silenceTimeout) {
            return silentSince + silenceTimeout;
        }
        if (hasOpenTransactions && !pinged) {
            ping(now);
        }
        return now + silenceTimeout;
    }

    /**
     * Pings a silent server, and throws if the connection must be replaced. Returns when to check
     * again.
     */
    long checkHealth(long now, long replyTimeout, long silenceTimeout) throws IOException {
        if (awaited.isEmpty() && !pinged) {
            return Time.NEVER;
        }
        long owedSince = awaited.isEmpty() ? silentSince : awaited().iterator().next().sentAt();
        long overdue = owedSince + replyTimeout;
        boolean silent = now >= silentSince + silenceTimeout;
        if (now >= overdue || silent && pinged) {
            throw new SocketTimeoutException("the server stopped responding");
        }
        if (silent) {
            ping(now);
        }
        return Math.min(overdue, silentSince + silenceTimeout);
    }

    private void ping(long now) {
        out.endFrame(out.startFrame(Op.PING, 0, ++lastId));
        silentSince = now;
        pinged = true;
    }

    void close() {
        closeQuietly(transport.channel());
        if (loan != null) {
            loan.close();
        }
    }

    static void closeQuietly(Closeable resource) {
        try {
            if (resource != null) {
                resource.close();
            }
        } catch (IOException e) {
            Log.debug("cannot close a socket", e);
        }
    }
}
