package seriatim.tephra;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionConflictException;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TxConstants;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;

/** A kill of the server at chosen points of a transaction. */
public final class CrashTest {
    @Rule public final Harness harness = new Harness();
    private final Store<String> store = new Store<>();
    private Server server;
    private TransactionSystemClient client;

    /** Starts a server for this test alone. */
    @Before
    public void connect() throws Exception {
        server = Server.start(harness);
        client = Clients.connect(server.tephraPort());
    }

    /** A start is durable once it is answered, and conflict detection spans the restart. */
    @Test
    public void killAfterStartKeepsTransactionsAndConflicts() throws Exception {
        var loser = store.begin(client).put("contended", "lost");
        store.commit(client, "contended", "won");
        var writer = store.begin(client).put("row", "written");
        server.crashAndRestart();

        // Moves the read pointer past the writer, so that only the in-progress list hides it.
        store.commit(client, "other", "later");
        assertNull(store.get("row", Clients.snapshot(client)));
        assertThrows(TransactionConflictException.class, loser.context()::finish);
        writer.context().finish();
        Transaction reader = Clients.snapshot(client);
        assertEquals("written", store.get("row", reader));
        assertEquals("won", store.get("contended", reader));
    }

    /** The checked change set is lost, and a Tephra client does not send it again. */
    @Test
    public void killAfterTheCheckMakesTheCommitConflict() throws Exception {
        var writer = store.begin(client).put("row", "unchecked");
        client.canCommitOrThrow(writer.transaction(), writer.getTxChanges());
        server.crashAndRestart();

        assertThrows(
                TransactionConflictException.class,
                () -> client.commitOrThrow(writer.transaction()));
        store.commit(client, "other", "later");
        assertNull(store.get("row", Clients.snapshot(client)));
        writer.context().abort();
        assertArrayEquals(new long[0], Clients.snapshot(client).getInProgress());
        assertEquals(0, client.getInvalidSize());
    }

    /** Phoenix derives the time of its metadata from the write pointer. */
    @Test
    public void pointerAfterAKillIsNotAheadOfTheClock() throws Exception {
        long before = client.startShort().getWritePointer();
        server.crashAndRestart();
        long after = client.startShort().getWritePointer();
        long aheadMs = after / TxConstants.MAX_TX_PER_MS - System.currentTimeMillis();
        assertTrue("the pointer is " + aheadMs + " ms ahead", aheadMs <= 0);
        assertTrue(after > before);
    }
}
