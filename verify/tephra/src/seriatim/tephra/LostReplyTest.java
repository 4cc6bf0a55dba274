package seriatim.tephra;

import static org.junit.Assert.assertEquals;

import org.apache.tephra.TransactionSystemClient;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;

/**
 * A client repeats a commit whose reply was lost. If the server refused the second call, the client
 * would roll back committed writes.
 */
public final class LostReplyTest {
    @Rule public final Harness harness = new Harness();
    private final Store<String> store = new Store<>();
    private Server server;
    private LossyProxy proxy;
    private TransactionSystemClient client;

    /** Starts a server that the client reaches only through the proxy. */
    @Before
    public void connectThroughProxy() throws Exception {
        server = Server.start(harness);
        proxy = harness.own(new LossyProxy(server.tephraPort()));
        client = Clients.connect(proxy.port());
    }

    /** The server recognises the repeat because the first connection has closed. */
    @Test
    public void repeatedCommitSucceeds() throws Exception {
        assertCommitSurvives(() -> {});
    }

    /** The restarted server knows the outcome from its log. */
    @Test
    public void repeatedCommitSucceedsAfterAKill() throws Exception {
        assertCommitSurvives(server::crashAndRestart);
    }

    private void assertCommitSurvives(LossyProxy.Fault fault) throws Exception {
        var loss = proxy.loseNextCommitReply(fault);
        store.commit(client, "row", "kept");
        loss.get();
        assertEquals(2, proxy.answeredCommits());
        assertEquals("kept", store.get("row", Clients.snapshot(client)));
    }
}
