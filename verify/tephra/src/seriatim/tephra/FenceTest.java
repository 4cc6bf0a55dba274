package seriatim.tephra;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionConflictException;
import org.apache.tephra.TransactionContext;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.distributed.TransactionServiceClient;
import org.apache.tephra.visibility.FenceWait;
import org.apache.tephra.visibility.VisibilityFence;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;

import java.util.ArrayList;
import java.util.List;
import java.util.NavigableSet;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Tephra's visibility fence, which Phoenix sets before it builds an index. A writer that began
 * before the fence either is visible to it or fails. That requires a complete in-progress list.
 */
public final class FenceTest {
    private static final byte[] TABLE = {'t'};
    private static final int WRITERS = 16;
    private static final int FENCES = 50;

    @Rule public final Harness harness = new Harness();
    private int port;
    private TransactionSystemClient client;

    /** Starts a server for this test alone. */
    @Before
    public void connect() throws Exception {
        port = Server.start(harness).tephraPort();
        client = Clients.connect(port);
    }

    /** The fence commits first, so the writer loses the conflict. */
    @Test
    public void fenceFailsOnlyEarlierWritersOfItsTable() throws Exception {
        TransactionContext earlier = beginWriter(TABLE);
        TransactionContext elsewhere = beginWriter(new byte[] {'u'});
        new Fence(() -> {}).pass();
        TransactionContext later = beginWriter(TABLE);
        assertThrows(TransactionConflictException.class, earlier::finish);
        elsewhere.finish();
        later.finish();
    }

    /** The writer commits between the fence's start and its check. */
    @Test
    public void fenceRetriesIfTheWriterCommitsFirst() throws Exception {
        TransactionContext writer = beginWriter(TABLE);
        long id = writer.getCurrentTransaction().getTransactionId();
        var fence = new Fence(() -> assertTrue(tryFinish(writer)));
        fence.pass();
        assertEquals(2, fence.attempts.size());
        assertTrue(fence.last().isVisible(id));
    }

    /** Concurrent starts share a log write, and each still has to list the earlier ones. */
    @Test
    public void noRacingWriterSlipsPastAFence() throws Exception {
        NavigableSet<Long> committed = new ConcurrentSkipListSet<>();
        Workers.Step write =
                _ -> {
                    TransactionContext writer = beginWriter(TABLE);
                    long id = writer.getCurrentTransaction().getTransactionId();
                    if (tryFinish(writer)) {
                        committed.add(id);
                    }
                };
        Workers writers = harness.own(new Workers(WRITERS, write));
        Harness.await("the first commits", () -> committed.size() >= WRITERS);
        List<Fence> fences = new ArrayList<>();
        while (fences.size() < FENCES) {
            var fence = new Fence(() -> {});
            fence.pass();
            fences.add(fence);
        }
        writers.finish();

        int raced = 0;
        for (Fence fence : fences) {
            Transaction first = fence.attempts.get(0);
            for (long writer : committed.headSet(first.getTransactionId())) {
                assertTrue("a fence missed writer " + writer, fence.last().isVisible(writer));
                raced += first.isVisible(writer) ? 0 : 1;
            }
        }
        assertTrue("no writer raced with a fence", raced > 0);
    }

    private TransactionContext beginWriter(byte[] table) throws TransactionFailureException {
        var writer = new TransactionContext(client, VisibilityFence.create(table));
        writer.start();
        return writer;
    }

    /** Returns false for a conflict. */
    private static boolean tryFinish(TransactionContext writer) {
        try {
            writer.finish();
            return true;
        } catch (TransactionConflictException _) {
            return false;
        } catch (TransactionFailureException failure) {
            throw new AssertionError(failure);
        }
    }

    /** A client for one fence. It records the fence's transactions, which Tephra's API hides. */
    private final class Fence extends TransactionServiceClient {
        private final List<Transaction> attempts = new ArrayList<>();
        private final Runnable afterFirstStart;

        Fence(Runnable afterFirstStart) {
            super(Clients.settings(), Clients.pool(port));
            this.afterFirstStart = afterFirstStart;
        }

        @Override
        public Transaction startShort() {
            attempts.add(super.startShort());
            if (attempts.size() == 1) {
                afterFirstStart.run();
            }
            return last();
        }

        Transaction last() {
            return attempts.getLast();
        }

        void pass() throws Exception {
            FenceWait wait = VisibilityFence.prepareWait(TABLE, this);
            Harness.await("the fence", () -> passes(wait));
        }

        /** The timeout is short, because the client sleeps a tenth of it after each conflict. */
        private static boolean passes(FenceWait wait) throws Exception {
            try {
                wait.await(50, TimeUnit.MILLISECONDS);
                return true;
            } catch (TimeoutException _) {
                return false;
            }
        }
    }
}
