package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.time.Duration;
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
    @ClassRule public static final Server SERVER = new Server();
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private final Client client = SERVER.connect();

    /** Each test has its own client. */
    @After
    public void closeClient() {
        client.close();
    }

    /** Reading the write pointer counts as a write. */
    @Test
    public void closeAbortsOnlyIfNoWriteRemains() {
        Transaction untouched = client.begin();
        untouched.close();
        assertEquals(Status.State.ABORTED, client.status(untouched.id()).state());
        Transaction written = client.begin();
        long id = written.writePointer();
        written.close();
        assertTrue(client.snapshot().isInvalid(id));
        assertThrows(IllegalStateException.class, written::commit);
    }

    /** The writes that it leaves behind must stay invisible. */
    @Test
    public void abortWithFailedRollbackInvalidates() {
        try (Transaction tx = client.begin()) {
            IOException failure = new IOException("disk");
            tx.onRollback(() -> {
                throw failure;
            });
            assertSame(failure, assertThrows(ParticipantException.class, tx::abort).getCause());
            assertEquals(Status.State.INVALID, client.status(tx.id()).state());
        }
    }

    /** A checked exception comes back as it is, and a swallowed conflict is no success. */
    @Test
    public void runReportsFailures() {
        IOException own = new IOException("no funds");
        TransactionFunction<Void, IOException> failing =
                _ -> {
                    throw own;
                };
        assertSame(own, assertThrows(IOException.class, () -> client.run(failing)));

        byte[] key = {1, 2};
        TransactionFunction<?, RuntimeException> losing =
                tx -> {
                    client.run(winner -> winner.write(key));
                    tx.write(key);
                    key[0] = 9;
                    return assertThrows(ConflictException.class, tx::commit);
                };
        TransactionOptions once = TransactionOptions.defaults().withRetries(0);
        ConflictException conflict =
                assertThrows(ConflictException.class, () -> client.run(once, losing));
        assertArrayEquals(new byte[] {1, 2}, conflict.binaryKey().orElseThrow());
        assertTrue(Arrays.toString(conflict.getStackTrace()).contains("runReportsFailures"));
    }

    /** By parts, and after a failure. */
    @Test
    public void appliesBatches() {
        try (Transaction tx = client.begin(TransactionOptions.defaults().withDeferred(true))) {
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

    /** The writes for the other store would be lost. */
    @Test
    public void applierOfOneStoreCannotReportAllParts() {
        try (Transaction tx = client.begin(TransactionOptions.defaults().withDeferred(true))) {
            long id = tx.record(Map.of("oslo", new byte[] {1}, "riga", new byte[] {2})).id();
            client.batchApplied(id, List.of()); // releases the lease
            Batch leased = client.leaseBatches(List.of("oslo"), 1, Duration.ofSeconds(30)).get(0);
            assertThrows(IllegalArgumentException.class, () -> client.batchApplied(id));
            assertEquals(Status.State.RECORDED, client.batchApplied(id, leased.parts()).state());
            Batch rest = client.leaseBatches(List.of("riga"), 1, Duration.ofSeconds(30)).get(0);
            assertEquals(Status.State.COMMITTED, client.batchApplied(id, rest.parts()).state());
        }
    }

    /** The sequencer ID in the state is the one that a client can pin. */
    @Test
    public void pinsTheSequencer() {
        assertTrue(client.state().numbers().get("connections") >= 1);
        ClientOptions right =
                ClientOptions.defaults().withSequencerId(client.state().sequencerId());
        Client.connect(SERVER.address(), right).close();
        ClientOptions wrong = ClientOptions.defaults().withSequencerId(new byte[16]);
        assertThrows(WrongStoreException.class, () -> Client.connect(SERVER.address(), wrong));
    }

    /**
     * Each outcome that a caller was told is the server's, although interrupts hit at any moment.
     */
    @Test
    public void interruptsNeverFalsifyOutcomes() throws InterruptedException {
        Queue<Transaction> finished = new ConcurrentLinkedQueue<>();
        Runnable caller =
                () -> {
                    while (finished.size() < 200) {
                        try (Transaction tx = client.begin()) {
                            finished.add(tx);
                            tx.write(UUID.randomUUID().toString()).commit();
                        } catch (CancelledException _) {
                            Thread.interrupted();
                        }
                    }
                };
        List<Thread> threads = Stream.generate(() -> new Thread(caller)).limit(8).toList();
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
        statuses.forEach((tx, status) ->
                assertTrue(
                        tx.outcome() == Outcome.UNKNOWN
                                || tx.outcome() == status.join().outcome()));
    }

    /** Threads, chains and futures increment one counter in a store of versions. */
    @Test
    public void hotKeyLosesNoUpdate() {
        NavigableMap<Long, Integer> versions = new ConcurrentSkipListMap<>();
        Function<Transaction, Integer> increment =
                tx -> {
                    Stream<Long> newestFirst = versions.descendingKeySet().stream();
                    int old =
                            newestFirst
                                    .filter(tx::isVisible)
                                    .findFirst()
                                    .map(versions::get)
                                    .orElse(0);
                    versions.put(tx.write("hot").writePointer(), old + 1);
                    return old + 1;
                };
        TransactionOptions patient = TransactionOptions.defaults().withRetries(1000);
        Runnable chained =
                () -> {
                    try (Chain chain = client.chain(patient)) {
                        for (int round = 0; round < 5; round++) {
                            chain.run(increment::apply);
                        }
                    }
                };
        List<CompletableFuture<?>> callers = new ArrayList<>();
        for (int i = 0; i < 4; i++) {
            callers.add(
                    client.runAsync(
                            patient, increment.andThen(CompletableFuture::completedFuture)));
            callers.add(CompletableFuture.runAsync(chained, client.engine().executor()));
        }
        callers.forEach(CompletableFuture::join);
        assertEquals(Integer.valueOf(4 + 4 * 5 + 1), client.run(increment::apply));
    }
}
