package seriatim.tephra;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionCouldNotTakeSnapshotException;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TransactionSystemTest;
import org.apache.tephra.TxConstants;
import org.apache.tephra.distributed.TransactionServiceClient;
import org.apache.tephra.persist.NoOpTransactionStateStorage;
import org.apache.tephra.persist.TransactionSnapshot;
import org.apache.tephra.persist.TransactionStateStorage;
import org.apache.tephra.snapshot.SnapshotCodecProvider;
import org.junit.Before;
import org.junit.BeforeClass;
import org.junit.ClassRule;

import java.io.IOException;

/** Tephra's own suite for a transaction service, inherited whole from the client's version. */
public final class UpstreamSuiteTest extends TransactionSystemTest {
    @ClassRule public static final Harness HARNESS = new Harness();

    private static TransactionSystemClient client;

    /** Starts one server for all scenarios. */
    @BeforeClass
    public static void startServer() throws Exception {
        Server server = Server.start(HARNESS, "--tephra-admin");
        Configuration settings = Clients.settings();
        // The limits that the suite expects. The client enforces them; old clients have none.
        settings.setInt("data.tx.changeset.count.limit", 50);
        settings.setInt("data.tx.changeset.size.limit", 2048);
        // A retry would hide a transport error.
        settings.set(TxConstants.Service.CFG_DATA_TX_CLIENT_RETRY_STRATEGY, "n-times");
        settings.setInt(TxConstants.Service.CFG_DATA_TX_CLIENT_ATTEMPTS, 1);
        client = new TransactionServiceClient(settings, Clients.pool(server.tephraPort()));
    }

    /** Each scenario expects an empty state. */
    @Before
    public void reset() {
        client.resetState();
    }

    @Override
    protected TransactionSystemClient getClient() {
        return client;
    }

    /** The suite reads only the latest snapshot from the storage. The server supplies it. */
    @Override
    protected TransactionStateStorage getStateStorage() {
        var codecs = new SnapshotCodecProvider(Clients.settings());
        return new NoOpTransactionStateStorage(codecs) {
            @Override
            public TransactionSnapshot getLatestSnapshot() throws IOException {
                try {
                    return codecs.decode(client.getSnapshotInputStream());
                } catch (TransactionCouldNotTakeSnapshotException refused) {
                    throw new IOException(refused);
                }
            }
        };
    }
}
