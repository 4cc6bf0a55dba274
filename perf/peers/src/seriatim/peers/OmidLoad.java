package seriatim.peers;

import org.apache.omid.tso.client.AbortException;
import org.apache.omid.tso.client.CellId;
import org.apache.omid.tso.client.OmidClientConfiguration;
import org.apache.omid.tso.client.TSOClient;
import org.apache.omid.tso.client.TSOFuture;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ExecutionException;

/**
 * A load of begin and commit through Omid's client. The client is asynchronous, so each connection
 * has one client with its transactions in flight.
 */
public final class OmidLoad implements Round.Client {
    /** Spreads keys like the hashes that Omid's HBase client sends as cell IDs. */
    private static final long SPREAD = 0x9e3779b97f4a7c15L;

    private final OmidClientConfiguration settings = new OmidClientConfiguration();
    private final List<TSOClient> clients = new ArrayList<>();

    private record Cell(long id) implements CellId {
        @Override
        public long getCellId() {
            return id;
        }

        @Override
        public long getRowId() {
            return id;
        }

        @Override
        public long getTableId() {
            return 1;
        }
    }

    private OmidLoad(String port) {
        settings.setConnectionString("127.0.0.1:" + port);
        // A client has one socket, so further threads would idle.
        settings.setExecutorThreads(1);
        // The client gives a connection 100 ms, which a cold JVM can miss, and then pauses for 10
        // s.
        settings.setReconnectionDelayInSecs(1);
    }

    /** Takes the server's port. */
    public static void main(String[] arguments) {
        Round.serve(new OmidLoad(arguments[0]));
    }

    @Override
    public void connect(int connections, int depth) throws Exception {
        while (clients.size() < connections) {
            TSOClient client = TSOClient.newInstance(settings);
            client.getNewStartTimestamp().get();
            clients.add(client);
        }
    }

    @Override
    public void start(int connections, int depth, Round round) {
        for (TSOClient client : clients.subList(0, connections)) {
            for (int caller = 0; caller < depth; caller++) {
                round.enter();
                begin(client, round);
            }
        }
    }

    private static void begin(TSOClient client, Round round) {
        long began = System.nanoTime();
        TSOFuture<Long> start = client.getNewStartTimestamp();
        start.addListener(() -> commit(client, round, began, start), Runnable::run);
    }

    private static void commit(TSOClient client, Round round, long began, TSOFuture<Long> start) {
        Set<Cell> cells = new HashSet<>();
        for (long key : round.drawKeys()) {
            cells.add(new Cell(key * SPREAD));
        }
        try {
            TSOFuture<Long> outcome = client.commit(start.get(), cells);
            outcome.addListener(() -> end(client, round, began, outcome), Runnable::run);
        } catch (ExecutionException | InterruptedException error) {
            round.fail(error);
        }
    }

    private static void end(TSOClient client, Round round, long began, TSOFuture<Long> outcome) {
        boolean committed = false;
        try {
            outcome.get();
            committed = true;
        } catch (ExecutionException | InterruptedException error) {
            if (!(error.getCause() instanceof AbortException)) {
                round.fail(error);
                return;
            }
        }
        if (round.ended(began, committed)) {
            begin(client, round);
        } else {
            round.leave();
        }
    }
}
