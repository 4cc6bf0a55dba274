package seriatim.peers;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionConflictException;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TxConstants;
import org.apache.tephra.distributed.PooledClientProvider;
import org.apache.tephra.distributed.TransactionServiceClient;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.List;

/**
 * A load of start, canCommit and commit through Tephra's client. The client blocks, so each
 * transaction in flight has a thread and a connection.
 */
public final class TephraLoad implements Round.Client {
    /** More threads would measure the scheduler: the server has only 20 workers. */
    private static final int THREADS_MAX = 256;

    private final Configuration settings = new Configuration(false);
    private final List<TransactionSystemClient> clients = new ArrayList<>();
    private final TephraPreload preload;

    private TephraLoad(String port) {
        settings.set(TxConstants.Service.CFG_DATA_TX_BIND_ADDRESS, "127.0.0.1");
        settings.set(TxConstants.Service.CFG_DATA_TX_BIND_PORT, port);
        preload = new TephraPreload(newClient());
    }

    private TransactionSystemClient newClient() {
        // Without a discovery service, the client takes the address from the settings.
        var provider = new PooledClientProvider(settings, null);
        return new TransactionServiceClient(settings, provider, "load");
    }

    /** Takes the server's port. */
    public static void main(String[] arguments) {
        Round.serve(new TephraLoad(arguments[0]));
    }

    private static int threads(int connections, int depth) {
        return Math.min(connections * depth, THREADS_MAX);
    }

    @Override
    public void connect(int connections, int depth) {
        while (clients.size() < threads(connections, depth)) {
            TransactionSystemClient client = newClient();
            client.abort(client.startShort());
            clients.add(client);
        }
    }

    @Override
    public void start(int connections, int depth, Round round) {
        for (TransactionSystemClient client : clients.subList(0, threads(connections, depth))) {
            round.enter();
            new Thread(() -> repeat(client, round)).start();
        }
    }

    @Override
    public String answer(String[] words) throws Exception {
        return preload.answer(words);
    }

    private static void repeat(TransactionSystemClient client, Round round) {
        try {
            long began;
            boolean committed;
            do {
                began = System.nanoTime();
                committed = transact(client, round.drawKeys());
            } while (round.ended(began, committed));
            round.leave();
        } catch (TransactionFailureException | RuntimeException error) {
            round.fail(error);
        }
    }

    private static boolean transact(TransactionSystemClient client, long[] keys)
            throws TransactionFailureException {
        List<byte[]> changes = new ArrayList<>(keys.length);
        for (long key : keys) {
            changes.add(ByteBuffer.allocate(Long.BYTES).putLong(key).array());
        }
        Transaction transaction = client.startShort();
        try {
            client.canCommitOrThrow(transaction, changes);
            client.commitOrThrow(transaction);
            return true;
        } catch (TransactionConflictException _) {
            client.abort(transaction);
            return false;
        }
    }
}
