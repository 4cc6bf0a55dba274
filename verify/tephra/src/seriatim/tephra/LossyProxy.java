package seriatim.tephra;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;

/** A proxy for framed Thrift calls that can lose the reply to a commit. */
final class LossyProxy implements AutoCloseable {
    /** An action between the loss of a reply and the closing of its connection. */
    interface Fault {
        void inject() throws Exception;
    }

    /** The method name's length follows the frame's length and the message's version and type. */
    private static final int NAME_LENGTH_OFFSET = 8;

    private final int serverPort;
    private final ServerSocket listener;
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final AtomicReference<Runnable> nextLoss = new AtomicReference<>();
    private final AtomicInteger answeredCommits = new AtomicInteger();

    LossyProxy(int serverPort) throws IOException {
        this.serverPort = serverPort;
        listener = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
        threads.submit(this::accept);
    }

    int port() {
        return listener.getLocalPort();
    }

    /** The number of commit calls that the server has answered, lost replies included. */
    int answeredCommits() {
        return answeredCommits.get();
    }

    /**
     * Drops the next reply to a commit, injects the fault, and closes both sides of the connection.
     * The result reports the fault's failure.
     */
    FutureTask<Void> loseNextCommitReply(Fault fault) {
        var loss =
                new FutureTask<Void>(() -> {
                    fault.inject();
                    return null;
                });
        nextLoss.set(loss);
        return loss;
    }

    @Override
    public void close() throws IOException {
        listener.close();
        threads.shutdown();
    }

    private Void accept() throws IOException {
        while (true) {
            Socket client = listener.accept();
            threads.submit(() -> relay(client));
        }
    }

    /** An error on either side ends the relay and closes the other side. */
    private Void relay(Socket client) throws IOException {
        try (client;
                var server = new Socket(listener.getInetAddress(), serverPort)) {
            while (true) {
                byte[] call = readFrame(client);
                server.getOutputStream().write(call);
                byte[] reply = readFrame(server);
                // commitOrThrow, or commitTx from a client before 0.13.
                if (method(call).startsWith("commit")) {
                    answeredCommits.incrementAndGet();
                    Runnable loss = nextLoss.getAndSet(null);
                    if (loss != null) {
                        loss.run();
                        return null;
                    }
                }
                client.getOutputStream().write(reply);
            }
        }
    }

    private static byte[] readFrame(Socket socket) throws IOException {
        var input = new DataInputStream(socket.getInputStream());
        int length = input.readInt();
        byte[] frame = ByteBuffer.allocate(Integer.BYTES + length).putInt(length).array();
        input.readFully(frame, Integer.BYTES, length);
        return frame;
    }

    private static String method(byte[] frame) {
        int length = ByteBuffer.wrap(frame).getInt(NAME_LENGTH_OFFSET);
        return new String(frame, NAME_LENGTH_OFFSET + Integer.BYTES, length, UTF_8);
    }
}
