package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.ExternalResource;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.net.SocketException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** Programs that swallow errors, nest transactions, or leave work running get true outcomes. */
public final class MisuseTest {
    @ClassRule public static final ExternalResource SERVER = new Server();
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private static Client connect() {
        return Client.connect(((Server) SERVER).address());
    }

    private static Participant flushing(Consumer<Transaction> flush) {
        return new Participant() {
            @Override
            public void flush(Transaction tx) {
                flush.accept(tx);
            }

            @Override
            public void rollback(Transaction tx) {}
        };
    }

    private static Status.State stateAfter(Consumer<Transaction> work, Exception error) {
        try (Client client = connect()) {
            long[] id = {0};
            TransactionFunction<Void, Exception> function =
                    tx -> {
                        id[0] = tx.id();
                        work.accept(tx);
                        throw error;
                    };
            assertSame(error, assertThrows(Exception.class, () -> client.run(function)));
            return client.status(id[0]).state();
        }
    }

    /** The write may arrive after the rollback. */
    @Test
    public void driversTimeoutOrLostConnectionInvalidates() {
        Consumer<Transaction> write = tx -> tx.onRollback(() -> {}).writePointer();
        assertEquals(Status.State.ABORTED, stateAfter(write, new Exception("no funds")));
        for (Exception error :
                List.of(new Exception("Command timed out"), new SocketException("reset"))) {
            assertEquals(Status.State.INVALID, stateAfter(write, error));
        }
    }

    /** Nothing shows when its write has arrived. */
    @Test
    public void threadThatTookThePointerPreventsAnAbort() {
        Consumer<Transaction> write = tx -> CompletableFuture.runAsync(tx::writePointer).join();
        List<Consumer<Transaction>> works =
                List.of(
                        tx -> write.accept(tx.onRollback(() -> {})),
                        tx -> tx.onRollback(() -> write.accept(tx)));
        for (Consumer<Transaction> work : works) {
            assertEquals(Status.State.INVALID, stateAfter(work, new Exception("no funds")));
        }
    }

    /** A task that outlives its transaction would write visibly. */
    @Test
    public void abortWithdrawsThePointer() {
        try (Client client = connect()) {
            Transaction unread = client.begin();
            unread.close();
            assertThrows(IllegalStateException.class, unread::writePointer);

            List<Long> removed = new ArrayList<>();
            Transaction undone = client.begin().enlist(tx -> removed.add(tx.writePointer()));
            undone.abort();
            assertThrows(IllegalStateException.class, undone::writePointers);
            assertEquals(List.of(undone.id()), removed);
        }
    }

    /** The later participants would write after the abort. */
    @Test
    public void abortInFlushStopsTheOthers() {
        try (Client client = connect();
                Transaction tx = client.begin()) {
            AtomicInteger flushes = new AtomicInteger();
            tx.enlist(flushing(Transaction::abort))
                    .enlist(flushing(same -> flushes.incrementAndGet()));
            assertEquals(
                    Outcome.NOT_COMMITTED,
                    assertThrows(SeriatimException.class, tx::commit).outcome());
            assertEquals(0, flushes.get());
        }
    }

    /** A plain commit in its place would lack the writes. */
    @Test
    public void swallowedRecordIsNoSuccess() {
        try (Client client = connect()) {
            assertThrows(
                    CommitRefusedException.class,
                    () ->
                            client.run(
                                    tx ->
                                            assertThrows(
                                                    CommitRefusedException.class,
                                                    () -> tx.record(Map.of()))));
            Map<String, byte[]> unnamed = Map.of("", new byte[1]);
            assertThrows(
                    IllegalStateException.class,
                    () ->
                            client.run(
                                    tx ->
                                            assertThrows(
                                                    IllegalArgumentException.class,
                                                    () -> tx.record(unnamed))));
        }
    }

    /** The caller must not run it again. */
    @Test
    public void errorAfterOwnCommit() {
        try (Client client = connect()) {
            SeriatimException later = new UnavailableException("no reply", null);
            SeriatimException error =
                    assertThrows(
                            SeriatimException.class,
                            () ->
                                    client.run(
                                            tx -> {
                                                tx.commit();
                                                throw later;
                                            }));
            assertEquals(Outcome.COMMITTED, error.outcome());
            assertFalse(error.retryable());
            assertSame(later, error.getCause());
        }
    }

    /** Settling its ID would give the outcome of the wrong transaction. */
    @Test
    public void errorOfAnotherTransaction() {
        try (Client client = connect()) {
            SeriatimException nested = new UnknownOutcomeException(1, null);
            CompletableFuture<Void> run =
                    client.runAsync(tx -> CompletableFuture.failedFuture(nested));
            SeriatimException error =
                    (SeriatimException) run.handle((none, failure) -> failure).join();
            assertEquals(Outcome.NOT_COMMITTED, error.outcome());
            assertSame(nested, error.getCause());
        }
    }

    /** The settle's own failure is no answer. */
    @Test
    public void failedSettleLeavesTheDoubt() throws IOException {
        try (Peer peer = new Peer()) {
            Transaction tx = peer.begin();
            tx.commitAsync();
            peer.expect(Op.COMMIT);
            tx.callTimeout(Duration.ofMillis(1));
            assertEquals(tx.id(), assertThrows(UnknownOutcomeException.class, tx::settle).id());
        }
    }

    /** Its commit may succeed, although the function did not wait for it. */
    @Test
    public void abandonedCommitIsUnknown() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Void> sent = new CompletableFuture<>();
            CompletableFuture<Void> run =
                    peer.client()
                            .runAsync(
                                    tx -> {
                                        tx.commitAsync();
                                        return sent;
                                    });
            peer.grant(peer.expect(Op.BEGIN));
            peer.expect(Op.COMMIT);
            sent.complete(null);
            assertEquals(Outcome.UNKNOWN, Peer.failure(CancelledException.class, run).outcome());
        }
    }

    /** Whatever it throws. */
    @Test
    public void failureAfterCommitIsOnlyLogged() {
        try (Client client = connect();
                Transaction tx = client.begin()) {
            tx.enlist(
                    new Participant() {
                        @Override
                        public void rollback(Transaction undone) {}

                        @Override
                        public void committed(Transaction done) {
                            throw new StackOverflowError();
                        }
                    });
            assertTrue(tx.commit() > 0);
        }
    }

    /** A caller's retry loop must end. */
    @Test
    public void closedClientIsNotRetryable() {
        Client client = connect();
        client.close();
        assertFalse(assertThrows(UnavailableException.class, client::begin).retryable());
    }

    /** A lost key would be a missed conflict. */
    @Test
    public void threadsDeclareTogether() {
        try (Client client = connect();
                Transaction tx = client.begin()) {
            AtomicInteger rollbacks = new AtomicInteger();
            IntStream.range(0, 4)
                    .mapToObj(
                            thread ->
                                    CompletableFuture.runAsync(
                                            () -> {
                                                for (int i = 0; i < 20_000; i++) {
                                                    tx.write(thread + "/" + i)
                                                            .onRollback(rollbacks::incrementAndGet);
                                                }
                                            },
                                            client.engine().executor()))
                    .collect(Collectors.toList())
                    .forEach(CompletableFuture::join);
            assertEquals(80_000, tx.lifecycle().changes().writes().size());
            tx.abort();
            assertEquals(80_000, rollbacks.get());
        }
    }

    /** The later commit brings no spare of its own. */
    @Test
    public void chainSeesOverlappingCommit() {
        try (Client client = connect();
                Chain chain = client.chain()) {
            Transaction first = chain.begin();
            Transaction second = chain.begin();
            first.commit();
            client.ping();
            Batch batch = second.record(Map.of("bern", new byte[1]));
            client.batchApplied(batch.id());
            assertTrue(chain.<Boolean, RuntimeException>run(tx -> tx.isVisible(batch.version())));
        }
    }

    /** The spare of the earlier commit arrives last, and lacks the later commit. */
    @Test
    public void chainSeesReorderedCommit() throws IOException {
        try (Peer peer = new Peer();
                Chain chain = peer.client().chain()) {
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

    /** A burst calls for one worker at a time, and a task that blocks has called for the next. */
    @Test
    public void burstNeedsFewThreads() {
        List<Runnable> workers = new ArrayList<>();
        List<Integer> calledFor = new ArrayList<>();
        Relay relay = new Relay(workers::add);
        for (int i = 0; i < 3; i++) {
            relay.execute(() -> calledFor.add(workers.size()));
        }
        assertEquals(1, workers.size());
        workers.get(0).run();
        assertEquals(List.of(2, 2, 2), calledFor);
    }
}
