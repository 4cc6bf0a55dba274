package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;

import java.io.IOException;
import java.io.InputStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;

/** A server whose every reply the test writes, and a client that is connected to it. */
final class Peer implements AutoCloseable {
    /** A request as it arrived. */
    static final class Request {
        private final int op;
        private final long id;
        private final byte[] body;

        private Request(int op, long id, byte[] body) {
            this.op = op;
            this.id = id;
            this.body = body;
        }

        byte[] body() {
            return body;
        }
    }

    /** With the default limits, a stall of the machine would add a connection and a request. */
    static final ClientOptions PATIENT =
            ClientOptions.defaults()
                    .withTimeout(Duration.ofMinutes(1))
                    .withReplyTimeout(Duration.ofMinutes(1))
                    .withSilenceTimeout(Duration.ofMinutes(1));

    private final ServerSocket listener =
            new ServerSocket(0, 8, InetAddress.getByName("127.0.0.1"));
    private Client client;
    private Tables tables;
    private long features = Welcome.SEQUENCER_FEATURES;
    private Socket socket;
    private long pointer = 100;

    Peer() throws IOException {
        this(PATIENT);
    }

    /** The client gets the addresses of the {@code others} after this peer's. */
    Peer(ClientOptions options, Peer... others) throws IOException {
        StringBuilder addresses = new StringBuilder("127.0.0.1:" + port());
        for (Peer other : others) {
            addresses.append(",127.0.0.1:").append(other.port());
        }
        CompletableFuture<Client> connecting = Client.connectAsync(addresses.toString(), options);
        accept();
        reply(expect(Op.PING), new byte[0]);
        client = connecting.join();
        // Otherwise the first participant would register the placeholder.
        CompletableFuture<Boolean> registering = client.registerStoreAsync("bern");
        reply(expect(Op.REGISTER_STORE), new byte[] {0, 1});
        registering.join();
    }

    private Peer(long features) throws IOException {
        this.features = features;
    }

    /** A sequencer for the client of another peer. */
    static Peer withoutClient() throws IOException {
        return new Peer(Welcome.SEQUENCER_FEATURES);
    }

    static Peer ofTables() throws IOException {
        Peer peer = new Peer(64);
        String address = "127.0.0.1:" + peer.listener.getLocalPort();
        CompletableFuture<Tables> opening =
                CompletableFuture.supplyAsync(() -> Tables.open(address, PATIENT));
        peer.accept();
        peer.reply(peer.expect(Op.PING), new byte[0]);
        peer.tables = opening.join();
        return peer;
    }

    Tables tables() {
        return tables;
    }

    int port() {
        return listener.getLocalPort();
    }

    Client client() {
        return client;
    }

    /** Accepts the next connection, and returns the body of its Hello. */
    byte[] accept() throws IOException {
        socket = listener.accept();
        socket.setTcpNoDelay(true);
        Request hello = expect(Op.HELLO);
        // The page's example, with its limit for requests raised to 16 MiB.
        byte[] welcome = new Encoder().bytes(Checkout.body("hello reply")).u64(features).toArray();
        ByteBuffer.wrap(welcome).order(ByteOrder.LITTLE_ENDIAN).putInt(34, Frames.BODY_MAX);
        reply(hello, welcome);
        return hello.body;
    }

    void disconnect() throws IOException {
        socket.close();
    }

    Request expect(Op op) throws IOException {
        InputStream in = socket.getInputStream();
        ByteBuffer header =
                ByteBuffer.wrap(in.readNBytes(Frames.HEADER)).order(ByteOrder.LITTLE_ENDIAN);
        Request request =
                new Request(header.get(4), header.getLong(8), in.readNBytes(header.getInt(0)));
        if (op != Op.REGISTER_STORE && request.op == Op.REGISTER_STORE.code()) {
            reply(request, new byte[] {0, 0}); // A slow test outlasts the registration.
            return expect(op);
        }
        assertEquals(op.code(), request.op);
        return request;
    }

    static byte[] frame(int op, int flags, long id, byte[] body) {
        return ByteBuffer.allocate(Frames.HEADER + body.length)
                .order(ByteOrder.LITTLE_ENDIAN)
                .putInt(body.length)
                .put((byte) op)
                .put((byte) flags)
                .putShort((short) 0)
                .putLong(id)
                .put(body)
                .array();
    }

    void reply(Request request, byte[] body) throws IOException {
        socket.getOutputStream().write(frame(request.op + 0x80, 0, request.id, body));
    }

    void reply(Request request, Encoder body) throws IOException {
        reply(request, body.toArray());
    }

    void refuse(Request request, int code) throws IOException {
        byte[] body = new Encoder().u16(code).u8(0).u8(0).u8(0).text("no").toArray();
        socket.getOutputStream().write(frame(Frames.ERROR, 0, request.id, body));
    }

    /**
     * Begins as many transactions as the request asks for, on an empty snapshot. Returns the first
     * pointer.
     */
    long grant(Request begin) throws IOException {
        int count = begin.body[1];
        long first = pointer;
        pointer += count;
        Encoder begun = new Encoder().u8(0).u64(first).varint(count);
        reply(begin, begun.u8(2).u64(1).varint(0).bytes(new byte[4]));
        return first;
    }

    Transaction begin() throws IOException {
        CompletableFuture<Transaction> tx = client.beginAsync();
        grant(expect(Op.BEGIN));
        return tx.join();
    }

    /** Asserts that the client has sent nothing else so far. */
    void expectNothing() throws IOException {
        CompletableFuture<Void> ping = client.pingAsync();
        reply(expect(Op.PING), new byte[0]);
        ping.join();
    }

    /** Answers pings on this connection and the next ones, until the peer is closed. */
    Void answerPings() throws IOException {
        while (true) {
            try {
                reply(expect(Op.PING), new byte[0]);
            } catch (IOException | IndexOutOfBoundsException _) {
                accept();
            }
        }
    }

    static <E extends Throwable> E failure(Class<E> type, CompletableFuture<?> future) {
        Throwable error = assertThrows(CompletionException.class, future::join).getCause();
        assertEquals(String.valueOf(error), type, error.getClass());
        return type.cast(error);
    }

    @Override
    public void close() throws IOException {
        Link.closeQuietly(socket);
        if (client != null) {
            client.close();
        } else if (tables != null) {
            tables.close();
        }
        listener.close();
    }
}
