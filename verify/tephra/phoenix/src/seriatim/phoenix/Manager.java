package seriatim.phoenix;

import static org.junit.Assert.assertTrue;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.distributed.SingleUseClientProvider;
import org.apache.tephra.distributed.TransactionServiceClient;

import java.io.File;
import java.io.IOException;
import java.lang.ProcessBuilder.Redirect;
import java.net.ConnectException;
import java.net.Socket;
import java.util.List;
import java.util.concurrent.TimeUnit;

/** A transaction manager in a process of its own. */
abstract class Manager {
    /** Tephra's usual port. It is free, because run.sh gives the run its own network namespace. */
    static final int PORT = 15165;

    /** The timeout of a transaction. Scenarios hold some open while they wait for HBase. */
    static final int TIMEOUT_SECONDS = 300;

    private Process process;

    /** Starts the process on the state that it left, and returns when it accepts connections. */
    abstract void start() throws Exception;

    /** Makes sure that the region server will find a current snapshot. */
    abstract void publishSnapshot() throws Exception;

    /** Sends SIGTERM, and waits for the end. Does nothing if the process is not running. */
    final void stop() throws Exception {
        if (process != null) {
            process.destroy();
            assertTrue("the manager ignores SIGTERM", process.waitFor(60, TimeUnit.SECONDS));
        }
    }

    /** Sends SIGKILL, and waits for the end. */
    final void kill() throws InterruptedException {
        process.destroyForcibly().waitFor();
    }

    /** Invalidates a session's transaction, as its timeout would. Its rows stay in HBase. */
    static void invalidate(Session session) throws Exception {
        Configuration settings = new Configuration(false);
        settings.set("data.tx.bind.address", "127.0.0.1");
        settings.setInt("data.tx.bind.port", PORT);
        TransactionSystemClient client =
                new TransactionServiceClient(
                        settings, new SingleUseClientProvider(settings, null, -1));
        assertTrue(
                "the transaction was not in progress", client.invalidate(session.writePointer()));
    }

    final void launch(List<String> command, String log) throws Exception {
        process =
                new ProcessBuilder(command)
                        .redirectErrorStream(true)
                        .redirectOutput(Redirect.appendTo(new File(log)))
                        .start();
        Poll.until(
                "the manager listens",
                () -> {
                    assertTrue("the manager has exited: see " + log, process.isAlive());
                    return isListening();
                });
    }

    private static boolean isListening() throws IOException {
        try (Socket socket = new Socket("127.0.0.1", PORT)) {
            return socket.isConnected();
        } catch (ConnectException refused) {
            return false;
        }
    }
}
