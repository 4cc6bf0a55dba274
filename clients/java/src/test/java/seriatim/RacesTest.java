package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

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

/** Cancellations, interrupts and losses at chosen moments, against a scripted server. */
public final class RacesTest {
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private static final byte[] COMMITTED = Checkout.body("commit reply, committed");
    private static final byte[] ABORTED = Checkout.body("abort reply, aborted");

    /** Until the server has answered. */
    @Test
    public void cancelledCommitIsNotRolledBack() throws IOException {
        try (Peer peer = new Peer()) {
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
    }

    /** The commit is never sent, and the rollback waits for the flush. */
    @Test
    public void cancelDuringFlush() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Void> flushing = new CompletableFuture<>();
            CompletableFuture<Void> proceed = new CompletableFuture<>();
            List<String> events = new CopyOnWriteArrayList<>();
            Transaction tx =
                    peer.begin()
                            .enlist(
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
                                    });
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
    }

    /** The write that it waited for may arrive after the rollback. */
    @Test
    public void threadInterruptedInAWriteLeavesItInvalid() throws IOException {
        try (Peer peer = new Peer()) {
            Transaction tx = peer.begin().onRollback(() -> {});
            tx.writePointer();
            Thread.currentThread().interrupt();
            tx.close();
            assertTrue(Thread.interrupted());
            peer.reply(peer.expect(Op.INVALIDATE), new byte[] {1});
        }
    }

    /** It rolls back with the flag cleared, and the connection survives its write. */
    @Test
    public void interruptedThreadCommitsNothing() throws IOException {
        try (Peer peer = new Peer()) {
            AtomicBoolean sawFlag = new AtomicBoolean(true);
            Transaction tx =
                    peer.begin()
                            .onRollback(() -> sawFlag.set(Thread.currentThread().isInterrupted()));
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
    }

    /** The error names the transaction, and the flag stays set. */
    @Test
    public void interruptDuringCommit() throws IOException {
        try (Peer peer = new Peer()) {
            Transaction tx = peer.begin();
            CompletableFuture<CancelledException> error = new CompletableFuture<>();
            Thread caller =
                    new Thread(
                            () -> {
                                CancelledException thrown =
                                        assertThrows(CancelledException.class, tx::commit);
                                error.complete(Thread.interrupted() ? thrown : null);
                            });
            caller.start();
            peer.expect(Op.COMMIT);
            caller.interrupt();
            assertEquals(Outcome.UNKNOWN, error.join().outcome());
            assertEquals(OptionalLong.of(tx.id()), error.join().id());
            peer.expectNothing();
        }
    }

    /** Even if the executor runs tasks directly. */
    @Test
    public void blockedCallbackDelaysNobody() throws IOException {
        try (Peer peer = new Peer(ClientOptions.defaults().withExecutor(Runnable::run))) {
            CompletableFuture<Thread> thread = new CompletableFuture<>();
            CompletableFuture<Void> proceed = new CompletableFuture<>();
            peer.client()
                    .pingAsync()
                    .thenRun(
                            () -> {
                                thread.complete(Thread.currentThread());
                                proceed.join();
                            });
            peer.reply(peer.expect(Op.PING), new byte[0]);
            assertTrue(thread.join().isDaemon());
            peer.expectNothing();
            proceed.complete(null);
        }
    }

    /** One caller leaves, and only its transaction is aborted. */
    @Test
    public void sharedBegin() throws IOException {
        try (Peer peer = new Peer()) {
            Client client = peer.client();
            List<CompletableFuture<Transaction>> begins = new ArrayList<>();
            // The lock keeps the engine from sending before all three have arrived.
            client.engine()
                    .locked(
                            () -> {
                                for (int i = 0; i < 3; i++) {
                                    begins.add(client.beginAsync());
                                }
                            });
            Peer.Request shared = peer.expect(Op.BEGIN);
            begins.get(0).cancel(true);
            long pointer = peer.grant(shared);
            assertEquals(pointer + 1, begins.get(1).join().id());
            assertEquals(pointer + 2, begins.get(2).join().id());
            assertEquals(pointer, Checkout.decoder(peer.expect(Op.ABORT).body()).u64());
        }
    }

    /** The server counts a checkpoint whose reply the client never read. */
    @Test
    public void commitAfterCancelledCheckpoint() throws IOException {
        try (Peer peer = new Peer()) {
            Transaction tx = peer.begin();
            CompletableFuture<Long> checkpoint = tx.checkpointAsync();
            peer.expect(Op.CHECKPOINT);
            checkpoint.cancel(true);
            CompletableFuture<Long> commit = tx.commitAsync();
            peer.reply(
                    peer.expect(Op.COMMIT), new Encoder().u8(9).u64(tx.id()).varint(1).varint(0));
            Peer.Request again = peer.expect(Op.COMMIT);
            assertArrayEquals(
                    new Encoder().u64(tx.id()).u8(4).varint(1).varint(0).toArray(), again.body());
            peer.reply(again, COMMITTED);
            long csn = commit.join();
            assertEquals(OptionalLong.of(csn), tx.csn());
        }
    }

    /** Its outcome is that of the protocol's table of repeated records. */
    @Test
    public void resentRecord() throws IOException {
        for (Status.State state : List.of(Status.State.COMMITTED, Status.State.RECORDED)) {
            try (Peer peer = new Peer()) {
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
    }

    /** A refusal of the resent commit says nothing about the first. */
    @Test
    public void refusalInDoubtIsSettled() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Long> commit = peer.begin().commitAsync();
            peer.expect(Op.COMMIT);
            peer.disconnect();
            peer.accept();
            peer.refuse(peer.expect(Op.COMMIT), ServerException.DISK_FULL);
            peer.reply(peer.expect(Op.SETTLE), new Encoder().u8(2).varint(8));
            assertEquals(Long.valueOf(8), commit.join());
        }
    }

    /** The caller gets the error all the same. */
    @Test
    public void deniedEndByIdIsSentAgain() throws IOException {
        try (Peer peer = new Peer()) {
            for (Op op : List.of(Op.ABORT, Op.INVALIDATE)) {
                Client client = peer.client();
                CompletableFuture<?> end =
                        op == Op.ABORT ? client.abortAsync(7) : client.invalidateAsync(7);
                peer.refuse(peer.expect(op), ServerException.DISK_FULL);
                Peer.failure(ServerException.class, end);
                Peer.Request again = peer.expect(op);
                assertArrayEquals(new Encoder().u64(7).toArray(), again.body());
                peer.reply(again, new byte[] {0});
            }
        }
    }

    /** Or a caller that retries would multiply the requests for as long as the disk is full. */
    @Test
    public void repeatedEndIsSentAgainOnlyOnce() throws IOException {
        try (Peer peer = new Peer()) {
            List<Peer.Request> requests = new ArrayList<>();
            for (int i = 0; i < 20; i++) {
                peer.client().invalidateAsync(7);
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
    }

    /** Cut short, too long, about another transaction, or with an unknown tag. */
    @Test
    public void malformedOutcomeIsUnknown() throws IOException {
        try (Peer peer = new Peer()) {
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
    }

    /** Without a call, with the same session, and with the sequencer ID. */
    @Test
    public void openTransactionKeepsItsSession() throws IOException {
        try (Peer peer = new Peer()) {
            peer.begin();
            peer.disconnect();
            byte[] hello = peer.accept();
            assertEquals(1, hello[16]);
            peer.disconnect();
            assertArrayEquals(hello, peer.accept());
        }
    }

    /** A call behind the backlog was never sent, and says so. */
    @Test
    public void serverThatDoesNotRead() throws IOException {
        try (Peer peer =
                new Peer(ClientOptions.defaults().withReplyTimeout(Duration.ofMinutes(1)))) {
            List<Transaction> large = List.of(peer.begin(), peer.begin(), peer.begin());
            Transaction small = peer.begin().callTimeout(Duration.ofMillis(50));
            large.forEach(tx -> tx.recordAsync(Map.of("bern", new byte[15 << 20])));
            assertThrows(UnavailableException.class, small::commit);
            assertEquals(Outcome.NOT_COMMITTED, small.outcome());
            peer.client().close();
            assertEquals(Outcome.UNKNOWN, large.get(0).outcome());
            assertThrows(UnavailableException.class, peer.client()::ping);
        }
    }

    /** The rollback must not overtake the function's writes. */
    @Test
    public void cancelledRunWaitsForItsFunction() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Transaction> started = new CompletableFuture<>();
            CompletableFuture<Void> work = new CompletableFuture<>();
            CompletableFuture<Void> run =
                    peer.client()
                            .runAsync(
                                    tx -> {
                                        started.complete(tx);
                                        return work;
                                    });
            peer.grant(peer.expect(Op.BEGIN));
            started.join();
            assertTrue(run.cancel(true));
            peer.expectNothing();
            work.complete(null);
            peer.reply(peer.expect(Op.ABORT), ABORTED);
        }
    }
}
