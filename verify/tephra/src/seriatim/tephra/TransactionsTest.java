package seriatim.tephra;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionConflictException;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionNotInProgressException;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TransactionType;
import org.apache.tephra.TxConstants;
import org.apache.tephra.distributed.TransactionServiceClient;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;

import java.util.List;

/** Transactions as an application runs them, with {@code TransactionContext} and a store. */
public final class TransactionsTest {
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

    /** Snapshot isolation, for readers that began before and after the writer. */
    @Test
    public void commitIsVisibleOnlyToLaterTransactions() throws Exception {
        store.commit(client, "row", "old");
        var earlier = store.begin(client);
        var writer = store.begin(client).put("row", "new");
        var concurrent = store.begin(client);
        assertEquals("new", writer.get("row"));
        writer.context().finish();
        assertEquals("old", earlier.get("row"));
        assertEquals("old", concurrent.get("row"));
        assertEquals("new", store.begin(client).get("row"));
    }

    /** The client has removed the writes, so later snapshots need not list the pointer. */
    @Test
    public void abortLeavesNothingToExclude() throws Exception {
        store.begin(client).put("row", "aborted").context().abort();
        assertEquals(0, Clients.snapshot(client).excludesSize());
    }

    /** Backslashes and bytes outside printable ASCII are escaped as Tephra escapes them. */
    @Test
    public void conflictNamesKeyAndWinningClient() throws Exception {
        var pool = Clients.pool(server.tephraPort());
        var winner = new TransactionServiceClient(Clients.settings(), pool, "17@winner");
        var loser = store.begin(client).put("other", "lost").put("row\0\\é", "lost");
        store.commit(winner, "row\0\\é", "won");
        var conflict = assertThrows(TransactionConflictException.class, loser.context()::finish);
        assertEquals(loser.transaction().getTransactionId(), (long) conflict.getTransactionId());
        assertEquals("row\\x00\\x5C\\xC3\\xA9", conflict.getConflictingKey());
        assertEquals("17@winner", conflict.getConflictingClient());
    }

    /** A commit call has no keys, so the server has to keep those of the check. */
    @Test
    public void conflictAfterTheCheckNamesKeyAndClient() throws Exception {
        var pool = Clients.pool(server.tephraPort());
        var winner = new TransactionServiceClient(Clients.settings(), pool, "17@winner");
        var loser = store.begin(client).put("other", "lost").put("row", "lost");
        client.canCommitOrThrow(loser.transaction(), loser.getTxChanges());
        store.commit(winner, "row", "won");
        var conflict =
                assertThrows(
                        TransactionConflictException.class,
                        () -> client.commitOrThrow(loser.transaction()));
        assertEquals("row", conflict.getConflictingKey());
        assertEquals("17@winner", conflict.getConflictingClient());
    }

    /** Phoenix uses checkpoints for UPSERT SELECT and DELETE. */
    @Test
    public void checkpointedWritesBecomeVisibleTogether() throws Exception {
        var writer = store.begin(client).put("a", "first");
        writer.context().checkpoint();
        writer.put("b", "second");
        // A statement that reads the table it writes must not see its own output.
        writer.transaction().setVisibility(Transaction.VisibilityLevel.SNAPSHOT_EXCLUDE_CURRENT);
        assertEquals("first", writer.get("a"));
        assertNull(writer.get("b"));

        // Moves the read pointer past both of the writer's pointers.
        store.commit(client, "c", "later");
        var concurrent = store.begin(client);
        writer.context().finish();
        assertNull(concurrent.get("a"));
        assertNull(concurrent.get("b"));
        var later = store.begin(client);
        assertEquals(List.of("first", "second"), List.of(later.get("a"), later.get("b")));
    }

    /** A client invalidates by transaction ID, but has written under every pointer. */
    @Test
    public void invalidationCoversCheckpoints() throws Exception {
        Transaction writer = client.checkpoint(client.startShort());
        assertTrue(client.invalidate(writer.getTransactionId()));
        long[] pointers = {writer.getTransactionId(), writer.getWritePointer()};
        assertArrayEquals(pointers, Clients.snapshot(client).getInvalids());
    }

    /** A late commit fails, and the abort after the rollback shortens the invalid list again. */
    @Test
    public void timedOutTransactionIsInvalidUntilRolledBack() throws Exception {
        var writer = store.new Session(client);
        writer.context().start(1);
        writer.put("row", "late");
        Harness.await("the timeout", () -> client.getInvalidSize() > 0);
        long[] pointers = {writer.transaction().getTransactionId()};
        assertArrayEquals(pointers, Clients.snapshot(client).getInvalids());

        var failure = assertThrows(TransactionFailureException.class, writer.context()::finish);
        assertEquals(TransactionNotInProgressException.class, failure.getClass());
        assertEquals(0, client.getInvalidSize());
    }

    /** A long transaction does not track its writes, so it cannot roll them back. */
    @Test
    public void abortedLongTransactionBecomesInvalid() {
        Transaction writer = client.startLong();
        assertEquals(TransactionType.LONG, writer.getType());
        client.abort(writer);
        long[] pointers = {writer.getTransactionId()};
        assertArrayEquals(pointers, Clients.snapshot(client).getInvalids());
    }

    /** The two calls that Tephra's shared suite leaves out. */
    @Test
    public void statusAndPruneNowAreAnswered() {
        client.pruneNow();
        assertEquals(TxConstants.STATUS_OK, client.status());
    }
}
