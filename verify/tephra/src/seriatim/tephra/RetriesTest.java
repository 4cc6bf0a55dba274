package seriatim.tephra;

import static org.apache.tephra.TxConstants.Service.CFG_DATA_TX_CLIENT_BACKOFF_FACTOR;
import static org.apache.tephra.TxConstants.Service.CFG_DATA_TX_CLIENT_BACKOFF_INITIAL;
import static org.apache.tephra.TxConstants.Service.CFG_DATA_TX_CLIENT_BACKOFF_LIMIT;
import static org.apache.tephra.TxConstants.Service.DEFAULT_DATA_TX_CLIENT_BACKOFF_INITIAL;
import static org.apache.tephra.TxConstants.Service.DEFAULT_DATA_TX_CLIENT_BACKOFF_LIMIT;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.distributed.CloseableThriftClient;
import org.apache.tephra.distributed.TransactionServiceClient;
import org.junit.Rule;
import org.junit.Test;

import java.util.ArrayList;

/** The retry settings that the handbook recommends. */
public final class RetriesTest {
    @Rule public final Harness harness = new Harness(30);

    /** The client repeats a call until its pause reaches the limit. */
    @Test
    public void attemptsAndTimeAreAsDocumented() {
        Configuration settings = Clients.settings();
        long pause =
                settings.getInt(
                        CFG_DATA_TX_CLIENT_BACKOFF_INITIAL, DEFAULT_DATA_TX_CLIENT_BACKOFF_INITIAL);
        long attempts = 1;
        long totalMs = 0;
        for (; pause < DEFAULT_DATA_TX_CLIENT_BACKOFF_LIMIT; attempts++) {
            assertTrue("the attempts never end", attempts < 1000);
            totalMs += pause;
            pause *= settings.getInt(CFG_DATA_TX_CLIENT_BACKOFF_FACTOR, 0);
        }
        String claim = attempts + " attempts in " + Math.round(totalMs / 1000.0) + " s";
        assertTrue(claim, Clients.handbook().contains(claim));
    }

    /** The client takes this refusal for a lost connection. A lower limit only saves time. */
    @Test
    public void refusedCallEnds() throws Exception {
        Configuration settings = Clients.settings();
        settings.setInt(CFG_DATA_TX_CLIENT_BACKOFF_LIMIT, 200);
        var pool = Clients.pool(Server.start(harness).tephraPort());
        var client = new TransactionServiceClient(settings, pool);
        assertThrows(RuntimeException.class, () -> client.truncateInvalidTxBefore(0));
    }

    /** Eight broken connections would use up the six attempts of the default settings. */
    @Test
    public void callOutlastsThePooledConnectionsThatARestartBroke() throws Exception {
        Server server = Server.start(harness);
        var pool = Clients.pool(server.tephraPort());
        var client = new TransactionServiceClient(Clients.settings(), pool);
        var connections = new ArrayList<CloseableThriftClient>();
        while (connections.size() < 8) {
            connections.add(pool.getCloseableClient());
        }
        connections.forEach(CloseableThriftClient::close);
        server.crashAndRestart();
        assertEquals(0, client.getInvalidSize());
    }
}
