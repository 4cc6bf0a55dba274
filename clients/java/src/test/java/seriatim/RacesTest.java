package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.Before;
import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

/** Cancellations, interrupts and losses at chosen moments, against a scripted server. */
public final class RacesTest {
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private static final byte[] COMMITTED = Checkout.body("commit reply, committed");
    private static final byte[] ABORTED = Checkout.body("abort reply, aborted");

    private final CompletableFuture<Transaction> started = new CompletableFuture<>();
    private final CompletableFuture<Void> work = new CompletableFuture<>();
    private Peer peer;
    private Client client;

    /** Each test has its own peer. */
    @Before
    public void connect() throws IOException {
        peer = new Peer();
        client = peer.client();
    }

    /** Also closes the client. */
    @After
    public void closePeer() throws IOException {
        peer.close();
    }

    /** Its function completes {@link #started}, and ends when the test completes {@link #work}. */
    private CompletableFuture<Void> startRun() throws IOException {
        CompletableFuture<Void> run =
                client.runAsync(tx -> {
                    started.complete(tx);
                    return work;
                });
        peer.grant(peer.expect(Op.BEGIN));
        return run;
    }

    /** Until the server has answered. */
    @Test
    public void cancelledCommitIsNotRolledBack() throws IOException {
        AtomicInteger rollbacks = new AtomicInteger();
        Transaction tx = peer.begin().onRollback(rollbacks::incrementAndGet);
        CompletableFuture<Long> commit = tx.commitAsync();
        peer.expect(Op.COMMIT);
        assertTrue(commit.cancel(true));
        tx.close();
        assertEquals(Outcome.UNKNOWN, tx.outcome());
        assertThrows(IllegalStateException.class, tx::abort);
        assertThrows(IllegalStateException.class, tx::commit);
        assertEquals(0, rollbacks.get());

        CompletableFuture<Status> settle = tx.settleAsync();
        peer.reply(peer.expect(Op.SETTLE), new Encoder().u8(5).u8(4));
        assertEquals(Optional.of(Status.Cause.SETTLED), settle.join().cause());
        CompletableFuture<Void> close = tx.closeAsync();
        peer.reply(peer.expect(Op.ABORT), ABORTED);
        close.join();
        tx.close();
        assertEquals(1, rollbacks.get());
    }

    /** The commit is never sent, and the rollback waits for the flush. */
    @Test
    public void cancelDuringFlush() throws IOException {
        CompletableFuture<Void> flushing = new CompletableFuture<>();
        CompletableFuture<Void> proceed = new CompletableFuture<>();
        List<String> events = new CopyOnWriteArrayList<>();
        Participant slow =
                new Participant() {
                    @Override
                    public void flush(Transaction flushed) {
                        flushing.complete(null);
                        proceed.join();
                        events.add("flushed");
                    }

                    @Override
                    public void rollback(Transaction undone) {
                        events.add("rolled back");
                    }
                };
        Transaction tx = peer.begin().enlist(slow);
        CompletableFuture<Long> commit = tx.commitAsync();
        flushing.join();
        commit.cancel(true);
        assertEquals(Outcome.NOT_COMMITTED, tx.outcome());
        CompletableFuture<Void> close = tx.closeAsync();
        peer.expectNothing();
        proceed.complete(null);
        peer.reply(peer.expect(Op.ABORT), ABORTED);
        close.join();
        assertEquals(List.of("flushed", "rolled back"), events);
    }

    /** The write that it waited for may arrive after the rollback. */
    @Test
    public void threadInterruptedInAWriteLeavesItInvalid() throws IOException {
        Transaction tx = peer.begin().onRollback(() -> {});
        tx.writePointer();
        Thread.currentThread().interrupt();
        tx.close();
        assertTrue(Thread.interrupted());
        peer.reply(peer.expect(Op.INVALIDATE), new byte[] {1});
    }

    /** It rolls back with the flag cleared, and the connection survives its write. */
    @Test
    public void interruptedThreadCommitsNothing() throws IOException {
        AtomicBoolean sawFlag = new AtomicBoolean(true);
        Transaction tx =
                peer.begin().onRollback(() -> sawFlag.set(Thread.currentThread().isInterrupted()));
        Thread.currentThread().interrupt();
        assertEquals(
                Outcome.NOT_COMMITTED,
                assertThrows(CancelledException.class, tx::commit).outcome());
        tx.close();
        assertTrue(Thread.interrupted());
        assertFalse(sawFlag.get());
        peer.reply(peer.expect(Op.ABORT), ABORTED);
        peer.expectNothing();
    }

    /** The error names the transaction, and the flag stays set. */
    @Test
    public void interruptDuringCommit() throws IOException {
        Transaction tx = peer.begin();
        CompletableFuture<CancelledException> error = new CompletableFuture<>();
        Thread caller =
                new Thread(() -> {
                    CancelledException thrown = assertThrows(CancelledException.class, tx::commit);
                    error.complete(Thread.interrupted() ? thrown : null);
                });
        caller.start();
        peer.expect(Op.COMMIT);
        caller.interrupt();
        assertEquals(Outcome.UNKNOWN, error.join().outcome());
        assertEquals(OptionalLong.of(tx.id()), error.join().id());
        peer.expectNothing();
    }

    /** Even if the executor runs tasks directly. */
    @Test
    public void blockedCallbackDelaysNobody() throws IOException {
        try (Peer direct = new Peer(Peer.PATIENT.withExecutor(Runnable::run))) {
            CompletableFuture<Thread> thread = new CompletableFuture<>();
            CompletableFuture<Void> proceed = new CompletableFuture<>();
            Runnable block =
                    () -> {
                        thread.complete(Thread.currentThread());
                        proceed.join();
                    };
            direct.client().pingAsync().thenRun(block);
            direct.reply(direct.expect(Op.PING), new byte[0]);
            assertTrue(thread.join().isDaemon());
            direct.expectNothing();
            proceed.complete(null);
        }
    }

    /** One caller leaves, and only its transaction is aborted. */
    @Test
    public void sharedBegin() throws IOException {
        List<CompletableFuture<Transaction>> begins = new ArrayList<>();
        // The lock keeps the engine from sending before all three have arrived.
        client.engine()
                .locked(() -> Stream.generate(client::beginAsync).limit(3).forEach(begins::add));
        Peer.Request shared = peer.expect(Op.BEGIN);
        begins.get(0).cancel(true);
        long pointer = peer.grant(shared);
        assertEquals(pointer + 1, begins.get(1).join().id());
        assertEquals(pointer + 2, begins.get(2).join().id());
        assertEquals(pointer, Checkout.decoder(peer.expect(Op.ABORT).body()).u64());
    }

    /** The server counts a checkpoint whose reply the client never read. */
    @Test
    public void commitAfterCancelledCheckpoint() throws IOException {
        Transaction tx = peer.begin();
        CompletableFuture<Long> checkpoint = tx.checkpointAsync();
        peer.expect(Op.CHECKPOINT);
        checkpoint.cancel(true);
        CompletableFuture<Long> commit = tx.commitAsync();
        peer.reply(peer.expect(Op.COMMIT), new Encoder().u8(9).u64(tx.id()).varint(1).varint(0));
        Peer.Request again = peer.expect(Op.COMMIT);
        assertArrayEquals(
                new Encoder().u64(tx.id()).u8(4).varint(1).varint(0).toArray(), again.body());
        peer.reply(again, COMMITTED);
        long csn = commit.join();
        assertEquals(OptionalLong.of(csn), tx.csn());
    }

    /** Its outcome is that of the protocol's table of repeated records. */
    @Test
    public void resentRecord() throws IOException {
        // The commit comes last, because no scripted snapshot has it.
        for (Status.State state : List.of(Status.State.RECORDED, Status.State.COMMITTED)) {
            Transaction tx = peer.begin();
            CompletableFuture<Batch> record = tx.recordAsync(Map.of("bern", new byte[] {1}));
            byte[] sent = peer.expect(Op.RECORD).body();
            peer.disconnect();
            peer.accept();
            Peer.Request again = peer.expect(Op.RECORD);
            assertArrayEquals(sent, again.body());
            Encoder outcome = new Encoder().u8(4).u64(tx.id()).u8(state.ordinal());
            if (state == Status.State.COMMITTED) {
                peer.reply(again, outcome.varint(5).u8(0));
                assertEquals(tx.id(), record.join().version());
            } else {
                peer.reply(again, outcome.u8(0));
                assertEquals(
                        Outcome.UNKNOWN,
                        Peer.failure(NotInProgressException.class, record).outcome());
            }
        }
    }

    /** A machine that fails closes no connection, and the program makes no call. */
    @Test(timeout = 30_000)
    public void idleTransactionLeavesASilentServer() throws IOException {
        ClientOptions options = Peer.PATIENT.withSilenceTimeout(Duration.ofSeconds(1));
        try (Peer second = Peer.withoutClient();
                Peer first = new Peer(options, second)) {
            first.begin();
            first.expect(Op.PING);
            second.accept();
            second.expect(Op.STATUS);
        }
    }

    /** A refusal of the resent commit says nothing about the first. */
    @Test
    public void refusalInDoubtIsSettled() throws IOException {
        CompletableFuture<Long> commit = peer.begin().commitAsync();
        peer.expect(Op.COMMIT);
        peer.disconnect();
        peer.accept();
        peer.refuse(peer.expect(Op.COMMIT), ServerException.DISK_FULL);
        peer.reply(peer.expect(Op.SETTLE), new Encoder().u8(2).varint(8));
        assertEquals(Long.valueOf(8), commit.join());
    }

    /** The caller gets the error all the same. */
    @Test
    public void deniedEndByIdIsSentAgain() throws IOException {
        for (Op op : List.of(Op.ABORT, Op.INVALIDATE)) {
            CompletableFuture<?> end =
                    op == Op.ABORT ? client.abortAfterRollbackAsync(7) : client.invalidateAsync(7);
            peer.refuse(peer.expect(op), ServerException.DISK_FULL);
            Peer.failure(ServerException.class, end);
            Peer.Request again = peer.expect(op);
            assertArrayEquals(new Encoder().u64(7).toArray(), again.body());
            peer.reply(again, new byte[] {0});
        }
    }

    /** Or a caller that retries would multiply the requests for as long as the disk is full. */
    @Test
    public void repeatedEndIsSentAgainOnlyOnce() throws IOException {
        List<Peer.Request> requests = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            client.invalidateAsync(7);
            requests.add(peer.expect(Op.INVALIDATE));
        }
        long start = Time.now();
        for (Peer.Request request : requests) {
            peer.refuse(request, ServerException.DISK_FULL);
        }
        peer.refuse(peer.expect(Op.INVALIDATE), ServerException.DISK_FULL);
        peer.reply(peer.expect(Op.INVALIDATE), new byte[] {1});
        assertTrue("each follows a pause", Time.now() - start >= 2 * EndCall.RESEND_PAUSE);
        peer.expectNothing();
    }

    /** Cut short, too long, about another transaction, or with an unknown tag. */
    @Test
    public void malformedOutcomeIsUnknown() throws IOException {
        for (byte[] body :
                List.of(
                        new byte[0],
                        new byte[] {0, 2, 0},
                        new Encoder().u8(3).u64(1).toArray(),
                        new byte[] {99})) {
            Transaction tx = peer.begin();
            CompletableFuture<Long> commit = tx.commitAsync();
            peer.reply(peer.expect(Op.COMMIT), body);
            assertTrue(
                    Peer.failure(UnknownOutcomeException.class, commit).getCause()
                            instanceof MalformedReplyException);
            tx.close();
        }
        peer.expectNothing();
    }

    /** A call behind the backlog was never sent, and says so. */
    @Test
    public void serverThatDoesNotRead() throws IOException {
        List<Transaction> large = List.of(peer.begin(), peer.begin(), peer.begin());
        Transaction small = peer.begin().callTimeout(Duration.ofMillis(50));
        large.forEach(tx -> tx.recordAsync(Map.of("bern", new byte[15 << 20])));
        assertThrows(UnavailableException.class, small::commit);
        assertEquals(Outcome.NOT_COMMITTED, small.outcome());
        client.close();
        assertEquals(Outcome.UNKNOWN, large.get(0).outcome());
        assertThrows(UnavailableException.class, client::ping);
    }

    /** The rollback must not overtake the function's writes. */
    @Test
    public void cancelledRunWaitsForItsFunction() throws IOException {
        CompletableFuture<Void> run = startRun();
        started.join();
        assertTrue(run.cancel(true));
        peer.expectNothing();
        work.complete(null);
        peer.reply(peer.expect(Op.ABORT), ABORTED);
    }

    /** The settle's own failure is no answer. */
    @Test
    public void failedSettleLeavesTheDoubt() throws IOException {
        Transaction tx = peer.begin();
        tx.commitAsync();
        peer.expect(Op.COMMIT);
        tx.callTimeout(Duration.ofMillis(1));
        assertEquals(tx.id(), assertThrows(UnknownOutcomeException.class, tx::settle).id());
    }

    /** Its commit may succeed, although the function did not wait for it. */
    @Test
    public void abandonedCommitIsUnknown() throws IOException {
        CompletableFuture<Void> run = startRun();
        started.join().commitAsync();
        peer.expect(Op.COMMIT);
        work.complete(null);
        assertEquals(Outcome.UNKNOWN, Peer.failure(CancelledException.class, run).outcome());
    }

    /** The spare of the earlier commit arrives last, and lacks the later commit. */
    @Test
    public void chainSeesReorderedCommit() throws IOException {
        try (Chain chain = client.chain()) {
            List<CompletableFuture<Long>> commits = new ArrayList<>();
            List<Transaction> open = new ArrayList<>();
            List<Peer.Request> requests = new ArrayList<>();
            for (int i = 0; i < 2; i++) {
                CompletableFuture<Transaction> begin = chain.beginAsync();
                peer.grant(peer.expect(Op.BEGIN));
                open.add(begin.join());
            }
            for (Transaction tx : open) {
                commits.add(tx.commitAsync());
                requests.add(peer.expect(Op.COMMIT));
                peer.grant(peer.expect(Op.BEGIN));
            }
            // The scripted snapshots have the commit number 0.
            peer.reply(requests.get(1), new Encoder().u8(0).varint(2));
            commits.get(1).join();
            peer.reply(requests.get(0), new Encoder().u8(0).varint(0));
            commits.get(0).join();
            peer.expect(Op.ABORT);
            CompletableFuture<Transaction> next = chain.beginAsync();
            peer.expect(Op.ABORT);
            peer.expect(Op.BEGIN);
            assertFalse(next.isDone());
        }
    }

    /** Even if the commit was about to start. */
    @Test
    public void cancelledRunStaysUncommitted() throws IOException {
        CompletableFuture<Void> run = startRun();
        Transaction tx = started.join();
        while (work.getNumberOfDependents() == 0) {
            Thread.yield();
        }
        Thread committer = new Thread(() -> work.complete(null));
        synchronized (tx.lifecycle()) {
            committer.start();
            while (committer.getState() != Thread.State.BLOCKED && committer.isAlive()) {
                Thread.yield();
            }
            run.cancel(true);
            assertEquals(Outcome.NOT_COMMITTED, tx.outcome());
        }
        peer.expect(Op.ABORT);
    }
}
