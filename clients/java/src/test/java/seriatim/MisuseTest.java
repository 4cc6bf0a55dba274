package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.net.SocketException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.IntConsumer;
import java.util.stream.IntStream;

/** Programs that swallow errors, nest transactions, or leave work running get true outcomes. */
public final class MisuseTest {
    @ClassRule public static final Server SERVER = new Server();
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private final Client client = SERVER.connect();

    /** Each test has its own client. */
    @After
    public void closeClient() {
        client.close();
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

    private Status.State stateAfter(Consumer<Transaction> work, Exception error) {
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
        Transaction unread = client.begin();
        unread.close();
        assertThrows(IllegalStateException.class, unread::writePointer);

        List<Long> removed = new ArrayList<>();
        Transaction undone = client.begin().enlist(tx -> removed.add(tx.writePointer()));
        undone.abort();
        assertThrows(IllegalStateException.class, undone::writePointers);
        assertEquals(List.of(undone.id()), removed);
    }

    /** The write under its pointer may still be in a store. */
    @Test
    public void onlyAPromisedRollbackAbortsAWriter() {
        assertEquals(Status.State.ABORTED, client.begin().abort().state());
        assertEquals(Status.State.INVALID, writer().abort().state());
        assertEquals(Status.State.INVALID, client.abortAsync(writer().id()).join().state());
        assertEquals(Status.State.ABORTED, writer().abortAfterRollback().state());
        assertEquals(Status.State.ABORTED, client.abortAfterRollback(writer().id()).state());
    }

    private Transaction writer() {
        Transaction tx = client.begin();
        tx.writePointer();
        return tx;
    }

    /** The commit would come before the future's writes, and so might a rollback. */
    @Test
    public void functionThatReturnsAFutureDoesNotCommit() {
        long[] id = {0};
        TransactionFunction<CompletableFuture<?>, RuntimeException> hasty =
                tx -> {
                    id[0] = tx.onRollback(() -> {}).writePointer();
                    return new CompletableFuture<>();
                };
        assertThrows(IllegalArgumentException.class, () -> client.run(hasty));
        assertEquals(Status.State.INVALID, client.status(id[0]).state());
        Peer.failure(
                IllegalArgumentException.class,
                client.runAsync(tx -> CompletableFuture.completedFuture(hasty.apply(tx))));
        assertEquals(Status.State.INVALID, client.status(id[0]).state());
        TransactionOptions retried = TransactionOptions.defaults().withRetries(1);
        assertThrows(IllegalArgumentException.class, () -> client.begin(retried));
    }

    /** The later participants would write after the abort. */
    @Test
    public void abortInFlushStopsTheOthers() {
        try (Transaction tx = client.begin()) {
            AtomicInteger flushes = new AtomicInteger();
            tx.enlist(flushing(Transaction::abort))
                    .enlist(flushing(_ -> flushes.incrementAndGet()));
            assertEquals(
                    Outcome.NOT_COMMITTED,
                    assertThrows(SeriatimException.class, tx::commit).outcome());
            assertEquals(0, flushes.get());
        }
    }

    /** A plain commit in its place would lack the writes. */
    @Test
    public void swallowedRecordIsNoSuccess() {
        TransactionFunction<?, RuntimeException> empty =
                tx -> assertThrows(CommitRefusedException.class, () -> tx.record(Map.of()));
        assertThrows(CommitRefusedException.class, () -> client.run(empty));
        Map<String, byte[]> parts = Map.of("", new byte[1]);
        TransactionFunction<?, RuntimeException> unnamed =
                tx -> assertThrows(IllegalArgumentException.class, () -> tx.record(parts));
        assertThrows(IllegalStateException.class, () -> client.run(unnamed));
    }

    /** The caller must not run it again. */
    @Test
    public void errorAfterOwnCommit() {
        SeriatimException later = new UnavailableException("no reply", null);
        TransactionFunction<Void, RuntimeException> function =
                tx -> {
                    tx.commit();
                    throw later;
                };
        SeriatimException error = assertThrows(SeriatimException.class, () -> client.run(function));
        assertEquals(Outcome.COMMITTED, error.outcome());
        assertFalse(error.retryable());
        assertSame(later, error.getCause());
    }

    /** Settling its ID would give the outcome of the wrong transaction. */
    @Test
    public void errorOfAnotherTransaction() {
        SeriatimException nested = new UnknownOutcomeException(1, null);
        CompletableFuture<Void> run = client.runAsync(_ -> CompletableFuture.failedFuture(nested));
        SeriatimException error = (SeriatimException) run.handle((_, failure) -> failure).join();
        assertEquals(Outcome.NOT_COMMITTED, error.outcome());
        assertSame(nested, error.getCause());
    }

    /** Whatever it throws. */
    @Test
    public void failureAfterCommitIsOnlyLogged() {
        try (Transaction tx = client.begin()) {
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

    /** A lost key would be a missed conflict. */
    @Test
    public void threadsDeclareTogether() {
        try (Transaction tx = client.begin()) {
            AtomicInteger rollbacks = new AtomicInteger();
            IntConsumer declare =
                    thread -> {
                        for (int i = 0; i < 20_000; i++) {
                            tx.write(thread + "/" + i).onRollback(rollbacks::incrementAndGet);
                        }
                    };
            Executor threads = client.engine().executor();
            IntStream.range(0, 4)
                    .mapToObj(i -> CompletableFuture.runAsync(() -> declare.accept(i), threads))
                    .toList()
                    .forEach(CompletableFuture::join);
            assertEquals(80_000, tx.lifecycle().changes().writes().size());
            tx.abort();
            assertEquals(80_000, rollbacks.get());
        }
    }

    /** The later commit brings no spare of its own. */
    @Test
    public void chainSeesOverlappingCommit() {
        try (Chain chain = client.chain()) {
            Transaction first = chain.begin();
            Transaction second = chain.begin();
            first.commit();
            client.ping();
            Batch batch = second.record(Map.of("bern", new byte[1]));
            client.batchApplied(batch.id());
            assertTrue(chain.<Boolean, RuntimeException>run(tx -> tx.isVisible(batch.version())));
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
