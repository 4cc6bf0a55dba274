package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.ExternalResource;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Queue;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** What the conformance suite does not reach, against a real server. */
public final class ClientTest {
    @ClassRule public static final ExternalResource SERVER = new Server();
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private static Client connect() {
        return Client.connect(((Server) SERVER).address());
    }

    /** Reading the write pointer counts as a write. */
    @Test
    public void closeAbortsOnlyIfNoWriteRemains() {
        try (Client client = connect()) {
            Transaction untouched = client.begin();
            untouched.close();
            assertEquals(Status.State.ABORTED, client.status(untouched.id()).state());
            Transaction written = client.begin();
            long id = written.writePointer();
            written.close();
            assertTrue(client.snapshot().isInvalid(id));
            assertThrows(IllegalStateException.class, written::commit);
        }
    }

    /** The writes that it leaves behind must stay invisible. */
    @Test
    public void abortWithFailedRollbackInvalidates() {
        try (Client client = connect();
                Transaction tx = client.begin()) {
            IOException failure = new IOException("disk");
            tx.onRollback(
                    () -> {
                        throw failure;
                    });
            assertSame(failure, assertThrows(ParticipantException.class, tx::abort).getCause());
            assertEquals(Status.State.INVALID, client.status(tx.id()).state());
        }
    }

    /** A checked exception comes back as it is, and a swallowed conflict is no success. */
    @Test
    public void runReportsFailures() {
        try (Client client = connect()) {
            IOException own = new IOException("no funds");
            assertSame(
                    own,
                    assertThrows(
                            IOException.class,
                            () ->
                                    client.run(
                                            tx -> {
                                                throw own;
                                            })));
            byte[] key = {1, 2};
            ConflictException conflict =
                    assertThrows(
                            ConflictException.class,
                            () ->
                                    client.run(
                                            TransactionOptions.defaults().withRetries(0),
                                            tx -> {
                                                client.run(winner -> winner.write(key));
                                                tx.write(key);
                                                key[0] = 9;
                                                return assertThrows(
                                                        ConflictException.class, tx::commit);
                                            }));
            assertArrayEquals(new byte[] {1, 2}, conflict.binaryKey().orElseThrow());
            assertTrue(Arrays.toString(conflict.getStackTrace()).contains("runReportsFailures"));
        }
    }

    /** By parts, and after a failure. */
    @Test
    public void appliesBatches() {
        try (Client client = connect();
                Transaction tx = client.begin(TransactionOptions.defaults().withDeferred(true))) {
            Batch batch =
                    tx.write("batch")
                            .record(Map.of("bern", new byte[] {1}, "rome", new byte[] {2}));
            assertEquals(
                    Status.State.RECORDED,
                    client.batchApplied(batch.id(), batch.parts().subList(0, 1)).state());
            assertEquals(Status.State.RECORDED, client.batchFailed(batch.id(), false).state());
            assertEquals(
                    Status.State.COMMITTED,
                    client.batchApplied(batch.id(), batch.parts().subList(1, 2)).state());
            assertTrue(client.snapshot().isVisible(batch.version()));
        }
    }

    /** The sequencer ID in the state is the one that a client can pin. */
    @Test
    public void pinsTheSequencer() {
        try (Client client = connect()) {
            String address = ((Server) SERVER).address();
            assertTrue(client.state().numbers().get("connections") >= 1);
            Client.connect(
                            address,
                            ClientOptions.defaults().withSequencerId(client.state().sequencerId()))
                    .close();
            assertThrows(
                    WrongStoreException.class,
                    () ->
                            Client.connect(
                                    address,
                                    ClientOptions.defaults().withSequencerId(new byte[16])));
        }
    }

    /**
     * Each outcome that a caller was told is the server's, although interrupts hit at any moment.
     */
    @Test
    public void interruptsNeverFalsifyOutcomes() throws InterruptedException {
        try (Client client = connect()) {
            Queue<Transaction> finished = new ConcurrentLinkedQueue<>();
            Runnable caller =
                    () -> {
                        while (finished.size() < 200) {
                            try (Transaction tx = client.begin()) {
                                finished.add(tx);
                                tx.write(UUID.randomUUID().toString()).commit();
                            } catch (CancelledException e) {
                                Thread.interrupted();
                            }
                        }
                    };
            List<Thread> threads =
                    Stream.generate(() -> new Thread(caller)).limit(8).collect(Collectors.toList());
            threads.forEach(Thread::start);
            for (int i = 0; threads.stream().anyMatch(Thread::isAlive); i++) {
                client.ping();
                threads.get(i % threads.size()).interrupt();
            }
            for (Thread thread : threads) {
                thread.join();
            }
            assertTrue(finished.size() >= 200);
            Map<Transaction, CompletableFuture<Status>> statuses =
                    finished.stream()
                            .collect(Collectors.toMap(tx -> tx, tx -> client.settleAsync(tx.id())));
            statuses.forEach(
                    (tx, status) ->
                            assertTrue(
                                    tx.outcome() == Outcome.UNKNOWN
                                            || tx.outcome() == status.join().outcome()));
        }
    }

    /** Threads, chains and futures increment one counter in a store of versions. */
    @Test
    public void hotKeyLosesNoUpdate() {
        try (Client client = connect()) {
            NavigableMap<Long, Integer> versions = new ConcurrentSkipListMap<>();
            Function<Transaction, Integer> increment =
                    tx -> {
                        int next =
                                1
                                        + versions.descendingMap().entrySet().stream()
                                                .filter(entry -> tx.isVisible(entry.getKey()))
                                                .mapToInt(Map.Entry::getValue)
                                                .findFirst()
                                                .orElse(0);
                        versions.put(tx.write("hot").writePointer(), next);
                        return next;
                    };
            TransactionOptions patient = TransactionOptions.defaults().withRetries(1000);
            List<CompletableFuture<?>> callers = new ArrayList<>();
            for (int i = 0; i < 4; i++) {
                callers.add(
                        client.runAsync(
                                patient, increment.andThen(CompletableFuture::completedFuture)));
                callers.add(
                        CompletableFuture.runAsync(
                                () -> {
                                    try (Chain chain = client.chain(patient)) {
                                        for (int round = 0; round < 5; round++) {
                                            chain.run(increment::apply);
                                        }
                                    }
                                },
                                client.engine().executor()));
            }
            callers.forEach(CompletableFuture::join);
            assertEquals(Integer.valueOf(4 + 4 * 5 + 1), client.run(increment::apply));
        }
    }
}
