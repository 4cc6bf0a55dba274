package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.AfterClass;
import org.junit.BeforeClass;
import org.junit.Rule;
import org.junit.Test;
import org.junit.function.ThrowingRunnable;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.io.StringWriter;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.function.Consumer;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.stream.IntStream;

/** What only Java has of ranges, reads, nesting, consumers and tracing, on a real server. */
public final class TableCallsTest {
    private static final TableOptions INDEPENDENT = TableOptions.defaults().withIndependent(true);

    private static Tables db;

    @Rule public final Timeout timeout = Timeout.seconds(60);

    /** It starts its thread with the first task. */
    private final ExecutorService pool = Executors.newSingleThreadExecutor();

    /** Each test has its own pool. */
    @After
    public void stopPool() {
        pool.shutdown();
    }

    /** The tests use tables of their own. */
    @BeforeClass
    public static void start() {
        db = Tables.openTemporary(Peer.PATIENT);
    }

    /** Also stops the server. */
    @AfterClass
    public static void stop() {
        db.close();
    }

    private static String refused(ThrowingRunnable call) {
        return assertThrows(IllegalArgumentException.class, call).getMessage();
    }

    private static List<String> warningsOf(Runnable work) {
        List<String> warnings = new ArrayList<>();
        Logger logger = Logger.getLogger("seriatim");
        logger.setFilter(record -> !warnings.add(record.getMessage()));
        try {
            work.run();
        } finally {
            logger.setFilter(null);
        }
        return warnings;
    }

    /** One request takes at most 256 parts and 4,096 keys. */
    @Test
    public void readBeyondOneRequestGivesEveryResult() {
        List<Tuple> keys = IntStream.range(0, 5000).mapToObj(Tuple::of).toList();
        db.run(tx -> TableReader.map(keys, key -> tx.put("wide", key, "" + key.getLong(0))));
        List<Read<Integer>> singles =
                TableReader.map(
                        keys.subList(0, 300),
                        key -> Read.get("wide", key).map(it -> Integer.valueOf(it.orElseThrow())));
        Read<List<Optional<String>>> all = Read.getMany("wide", keys);
        List<Read<?>> reads = new ArrayList<>(List.of(all, all));
        reads.addAll(singles);
        ReadResults results = db.read(reads);
        assertEquals(db.getMany("wide", keys), results.get(all));
        assertEquals(Optional.of("4999"), results.get(all).get(4999));
        for (int index = 0; index < singles.size(); index++) {
            assertEquals(index, (int) results.get(singles.get(index)));
        }
        refused(() -> results.get(Read.getMany("wide", keys)));
        refused(() -> db.getMany("wide", List.of(17)));
    }

    /** The scan has these entries in its page already. */
    @Test
    public void openScanSeesTheDeletionOfARange() {
        db.run(tx -> tx.put("cut", "a", "").put("cut", "b", "").put("cut", "c", ""));
        db.run(tx -> {
            Iterator<TableEntry> up = tx.scan("cut").iterator();
            Iterator<TableEntry> down = tx.scan("cut").reverse().iterator();
            assertEquals("ac", up.next().key() + down.next().key());
            assertTrue(refused(() -> tx.deleteRange(Range.of("cut"))).contains("emptyTable"));
            assertEquals(1, tx.deleteRange(Range.of("cut").prefix("b")));
            assertEquals("ca", up.next().key() + down.next().key());
            return null;
        });
        assertEquals(2, db.count(Range.of("cut")));
    }

    /** The first four are what an empty form field gives. */
    @Test
    public void rangeWithAnEmptyOrRelativeBoundIsRefused() {
        Range all = Range.of("bounds");
        for (Range range :
                List.of(
                        all.prefix(""),
                        all.prefix(Tuple.of()),
                        all.prefix("").end("z"),
                        all.start(""))) {
            assertTrue(refused(() -> db.run(tx -> tx.deleteRange(range))).contains("emptyTable"));
        }
        Range relative = all.prefix("user:").start("7");
        assertTrue(refused(() -> db.count(relative)).contains("whole keys"));
        refused(() -> db.run(tx -> tx.scan(relative).iterator()));
        refused(() -> db.run(tx -> tx.deleteRange(relative)));
    }

    /** The iterator has the old value at hand, and catching the error does not help. */
    @Test
    public void writeBetweenHasNextAndNextFailsTheTransaction() {
        TableFunction<?, RuntimeException> function =
                tx -> {
                    Scan scan = tx.scan("promised");
                    Iterator<TableEntry> entries =
                            tx.put("promised", "a", "old").scan("promised").iterator();
                    assertEquals(1, scan.stream().count());
                    assertTrue(entries.hasNext());
                    tx.put("promised", "a", "new");
                    return assertThrows(InvalidRequestException.class, entries::next);
                };
        Exception error = assertThrows(InvalidRequestException.class, () -> db.run(function));
        assertTrue(error.getMessage().contains("into a list"));
        assertEquals(0, db.count(Range.of("promised")));
    }

    /** A pool's thread, and the same thread afterwards, are not inside the function. */
    @Test
    public void singleWriteInsideAFunctionIsRefused() {
        db.run(_ -> {
            assertTrue(refused(() -> db.put("inner", "a", "")).contains("withIndependent"));
            refused(() -> db.withTimeout(Duration.ofMinutes(1)).dropTable("inner"));
            refused(() -> db.consume("inner", (_, _) -> {}));
            db.withOptions(INDEPENDENT).put("inner", "b", "");
            refused(() -> db.delete("inner", "b"));
            return CompletableFuture.runAsync(() -> db.put("inner", "c", ""), pool).join();
        });
        db.put("inner", "d", "");
        assertEquals("[b, c, d]", db.keys(Range.of("inner")).toString());
    }

    /** Also through a second client, but not through that of another database. */
    @Test
    public void everyCallInsideAFunctionIsRefused() {
        List<Consumer<Tables>> calls =
                List.of(
                        view -> view.get("beside", "k"),
                        view -> view.counter("beside sums", "n"),
                        view -> view.scan(Range.of("beside")),
                        view -> view.snapshot().close(),
                        view ->
                                view.run(
                                        TableOptions.defaults(), inner -> inner.get("beside", "k")),
                        view -> view.waitForChange("beside", "k", Optional.empty(), Duration.ZERO),
                        view -> view.failedJobs("beside"),
                        view -> view.follow("beside"),
                        view -> view.removeHolder("beside"),
                        Tables::tables);
        try (Tables second = Tables.open(db.addresses(), Peer.PATIENT);
                Tables foreign = Tables.openTemporary(Peer.PATIENT);
                TableSnapshot earlier = db.snapshot()) {
            for (Consumer<Tables> call : calls) {
                db.run(_ -> {
                    assertTrue(refused(() -> call.accept(db)).contains("withIndependent"));
                    foreign.run(_ -> refused(() -> call.accept(second)));
                    call.accept(db.withOptions(INDEPENDENT));
                    call.accept(foreign);
                    return earlier.get("beside", "k");
                });
            }
        }
    }

    /** A thread that is still alive may be that of a pool, or of a task in the background. */
    @Test
    public void callOfAThreadThatHasEndedPreventsTheCommit() {
        TableFunction<?, InterruptedException> waits =
                tx -> {
                    Thread thread = new Thread(() -> db.get("forked", "k"));
                    thread.start();
                    thread.join();
                    return tx.put("forked", "k", "v");
                };
        assertTrue(refused(() -> db.run(waits)).contains("withIndependent"));
        assertFalse(db.get("forked", "k").isPresent());
    }

    /** The future completes a moment before its thread ends, so the rounds race with that end. */
    @Test
    public void callOfAnAwaitedVirtualThreadPreventsTheCommit() {
        try (ExecutorService tasks = Executors.newVirtualThreadPerTaskExecutor()) {
            TableFunction<?, Exception> waits =
                    tx -> {
                        tasks.submit(() -> db.get("fanned out", "k")).get();
                        return tx.put("fanned out", "k", "v");
                    };
            for (int round = 0; round < 200; round++) {
                assertTrue(refused(() -> db.run(waits)).contains("withIndependent"));
            }
        }
        assertFalse(db.get("fanned out", "k").isPresent());
    }

    /** Its call comes before the function's end, and it goes on after the commit. */
    @Test
    public void virtualThreadInTheBackgroundAllowsTheCommit() throws Exception {
        CompletableFuture<Void> called = new CompletableFuture<>();
        CompletableFuture<Void> committed = new CompletableFuture<>();
        FutureTask<Optional<String>> background =
                new FutureTask<>(() -> {
                    db.get("outlived", "k");
                    called.complete(null);
                    committed.join();
                    return db.get("outlived", "k");
                });
        db.run(tx -> {
            Thread.startVirtualThread(background);
            called.join();
            return tx.put("outlived", "k", "v");
        });
        committed.complete(null);
        assertEquals(Optional.of("v"), background.get());
    }

    /** The view's fingerprint reaches a run with options of its own. */
    @Test
    public void keyWithAnotherRequestIsNoRepetition() {
        TableOptions keyed = TableOptions.defaults().withIdempotencyKey("reused");
        TableFunction<?, RuntimeException> order = tx -> tx.add("orders", "n", 1);
        db.run(keyed.withFingerprint("one"), order);
        Tables view = db.withOptions(keyed.withFingerprint("two"));
        assertThrows(
                IdempotencyKeyReusedException.class,
                () -> view.run(TableOptions.defaults(), order));
        assertThrows(
                AlreadyCommittedException.class,
                () -> view.run(keyed.withFingerprint("one"), order));
        refused(() -> view.add("orders", "n", 1));
        refused(() -> db.run(TableOptions.defaults().withFingerprint("one"), order));
    }

    /** A payload could otherwise forge lines in the log, or command a terminal. */
    @Test
    public void errorOfAJobIsLoggedWithoutControlCharacters() {
        StringWriter printed = new StringWriter();
        Logger logger = Logger.getLogger("seriatim");
        db.enqueue("forging", "\033[2J\nforged");
        logger.setFilter(record -> {
            printed.write(new SimpleFormatter().format(record));
            return false;
        });
        JobAction fails =
                job -> {
                    IOException error = new IOException("outer", new Exception(job.payload()));
                    error.getCause().addSuppressed(error);
                    error.addSuppressed(new Exception(job.payload()));
                    throw error;
                };
        try {
            db.work(
                    "forging",
                    fails,
                    WorkerOptions.defaults().withAttempts(1).withIdle(Duration.ZERO));
        } finally {
            logger.setFilter(null);
        }
        String log = printed.toString();
        assertFalse(log, log.contains("\033") || log.contains("\nforged"));
        assertTrue(log, log.contains("Caused by: java.lang.Exception: \\x1b[2J\\x0aforged"));
    }

    /** It runs in the caller's thread, where a tracer keeps the current span. */
    @Test
    public void failingListenerIsLoggedAndChangesNothing() {
        List<Thread> threads = new ArrayList<>();
        ClientOptions options =
                Peer.PATIENT.withAttemptListener(attempt -> {
                    threads.add(Thread.currentThread());
                    throw new AssertionError(attempt);
                });
        try (Tables traced = Tables.open(db.addresses(), options)) {
            assertEquals(1, warningsOf(() -> traced.put("traced", "k", "v")).size());
            assertEquals(Optional.of("v"), traced.get("traced", "k"));
        }
        assertEquals(List.of(Thread.currentThread()), threads);
    }

    /** The next call gets the same commit, and the failed one has had no effect. */
    @Test
    public void consumersCheckedExceptionReachesTheCaller() {
        db.put("source", Tuple.of("row"), "v");
        ConsumerOptions options = untilIdle("source");
        ConsumerFunction<RuntimeException> counts =
                (tx, commit) -> commit.changes().forEach(it -> tx.add("seen", it.keyTuple(), 1));
        IOException own = new IOException();
        ConsumerFunction<IOException> fails =
                (tx, commit) -> {
                    counts.accept(tx, commit);
                    throw own;
                };
        assertSame(own, assertThrows(IOException.class, () -> db.consume("c", options, fails)));
        db.consume("c", options, counts);
        assertEquals(1, db.counter("seen", Tuple.of("row")));
    }

    /** The caller would take the error for the success of the outer transaction. */
    @Test
    public void innerAlreadyCommittedIsNotTheOuterRuns() {
        Tables audit = db.withOptions(INDEPENDENT.withIdempotencyKey("inner"));
        audit.put("audit", "k", "v");
        TableFunction<?, RuntimeException> order =
                tx -> {
                    audit.put("audit", "k", "v");
                    return tx.put("audited", "k", "v");
                };
        TableOptions keyed = TableOptions.defaults().withIdempotencyKey("outer");
        FunctionException error = assertThrows(FunctionException.class, () -> db.run(keyed, order));
        assertSame(Outcome.NOT_COMMITTED, error.outcome());
        assertSame(AlreadyCommittedException.class, error.getCause().getClass());
        db.run(keyed, tx -> tx.put("audited", "k", "v"));
        assertThrows(AlreadyCommittedException.class, () -> db.run(keyed, order));
    }

    /** A run's own key replaces that of the view. */
    @Test
    public void runWithOptionsKeepsTheKeyOfItsView() {
        Tables view = db.withOptions(TableOptions.defaults().withIdempotencyKey("view"));
        TableOptions labelled = TableOptions.defaults().withLabel("like");
        TableFunction<?, RuntimeException> like = tx -> tx.add("likes", "k", 1);
        view.run(labelled, like);
        assertThrows(AlreadyCommittedException.class, () -> view.run(labelled, like));
        assertThrows(AlreadyCommittedException.class, () -> view.commit(labelled, like));
        view.run(labelled.withIdempotencyKey("own"), like);
        assertEquals(2, db.counter("likes", "k"));
    }

    /** A run's own deadline replaces that of the view. */
    @Test
    public void runWithOptionsKeepsTheDeadlineOfItsView() {
        Tables view = db.withOptions(TableOptions.defaults().withDeadline(Duration.ofNanos(1)));
        TableOptions labelled = TableOptions.defaults().withLabel("late");
        TableFunction<?, RuntimeException> put = tx -> tx.put("late", "k", "v");
        SeriatimException late =
                assertThrows(UnavailableException.class, () -> view.run(labelled, put));
        assertEquals(Optional.of(RunLimit.DEADLINE), late.limit());
        view.run(labelled.withDeadline(Duration.ofMinutes(1)), put);
    }

    private static ConsumerOptions untilIdle(String table) {
        return ConsumerOptions.defaults()
                .withFilter(FeedFilter.defaults().withTables(table))
                .withIdle(Duration.ZERO);
    }

    /** The thread calls the client and ends during the second call, which did not start it. */
    @Test
    public void threadOfAConsumersEarlierCallAllowsTheCommit() throws Exception {
        CompletableFuture<Void> inSecondCall = new CompletableFuture<>();
        FutureTask<Optional<String>> background =
                new FutureTask<>(() -> {
                    inSecondCall.join();
                    return db.get("batched", "a");
                });
        List<TableTransaction> batches = new ArrayList<>();
        List<Thread> left = new ArrayList<>();
        ConsumerFunction<InterruptedException> function =
                (tx, _) -> {
                    batches.add(tx);
                    refused(() -> db.get("batched", "a"));
                    if (left.isEmpty()) {
                        left.add(Thread.ofPlatform().daemon().start(background));
                    } else {
                        inSecondCall.complete(null);
                        left.getFirst().join();
                    }
                };
        db.consume("leaves", untilIdle("batched"), function);
        db.put("batched", "a", "1");
        db.put("batched", "b", "1");
        db.consume("leaves", untilIdle("batched"), function);
        assertSame(batches.get(0), batches.get(1));
        assertEquals(Optional.of("1"), background.get());
    }

    /** Both processes write one key, so the conflicts name the application's table. */
    @Test
    public void consumerThatLosesToItsTwinDoesNotGiveUp() {
        ConsumerOptions options =
                untilIdle("raced").withTransaction(TableOptions.defaults().withAttempts(2));
        ConsumerFunction<RuntimeException> notes =
                (tx, commit) -> tx.put("a race", "last", commit.changes().get(0).key());
        int[] losses = {0};
        db.put("raced", "0", "");
        try (Tables twin = Tables.open(db.addresses(), Peer.PATIENT)) {
            db.consume(
                    "twins",
                    options,
                    (tx, commit) -> {
                        notes.accept(tx, commit);
                        if (losses[0] < 4) {
                            twin.withOptions(INDEPENDENT).consume("twins", options, notes);
                            twin.withOptions(INDEPENDENT).put("raced", "" + ++losses[0], "");
                        }
                    });
        }
        assertEquals(Optional.of("4"), db.get("a race", "last"));
    }

    /** The winner of these conflicts is no process of the consumer. */
    @Test
    public void consumerGivesUpWhileItsPositionStays() {
        ConsumerOptions options =
                untilIdle("stuck").withTransaction(TableOptions.defaults().withAttempts(2));
        int[] calls = {0};
        ConsumerFunction<RuntimeException> loses =
                (tx, _) -> {
                    tx.put("contested", "k", "loser");
                    db.withOptions(INDEPENDENT).put("contested", "k", "" + ++calls[0]);
                };
        db.put("stuck", "k", "");
        SeriatimException error =
                assertThrows(ConflictException.class, () -> db.consume("stuck", options, loses));
        assertEquals(Optional.of(RunLimit.ATTEMPTS), error.limit());
        assertEquals(2, calls[0]);
    }

    /** Each would be ignored, or mean something else on the wire. */
    @Test
    public void optionsWithoutMeaningAreRefused() {
        TableOptions keyed = TableOptions.defaults().withIdempotencyKey("key");
        refused(() -> TableOptions.defaults().withIdempotencyKey(""));
        refused(() -> TableOptions.defaults().withDeadline(Duration.ZERO));
        refused(() -> ConsumerOptions.defaults().withTransaction(keyed));
        refused(() -> ConsumerOptions.defaults().withRebuilds());
        refused(() -> ConsumerOptions.defaults().withRebuilds("t".repeat(256)));
        refused(() -> db.withOptions(keyed).createTable("keyed"));
        refused(() -> db.run(tx -> tx.setResult("result")));
        refused(() -> db.put("t", "k", "v", Duration.ZERO));
        refused(() -> db.consume("c".repeat(56), (_, _) -> {}));
        refused(() -> db.page(Range.of("t").limit(0)));
        refused(() -> FeedFilter.defaults().withTopics());
        refused(() -> Tables.open(db.addresses(), Peer.PATIENT.withExecutor(pool)));
        refused(() -> Client.connect(db.addresses(), Peer.PATIENT.withAttemptListener(_ -> {})));
    }

    /** The address 0.0.0.0 is no loopback address, and still leads to this machine. */
    @Test
    public void tokenStaysOnLoopbackWithoutTls() {
        String address = db.addresses().replace("127.0.0.1", "0.0.0.0");
        ClientOptions options = Peer.PATIENT.withToken("secret");
        Exception error =
                assertThrows(UntrustedException.class, () -> Tables.open(address, options));
        assertTrue(error.getMessage().matches(".*TLS.*withTrustNetwork.*"));
    }

    /** Its data is its own. */
    @Test
    public void temporaryServerEndsWithItsClient() {
        db.put("first", "k", "v");
        String address;
        try (Tables second = Tables.openTemporary(Peer.PATIENT)) {
            assertFalse(second.get("first", "k").isPresent());
            address = second.addresses();
        }
        assertFalse(address.equals(db.addresses()));
        long servers =
                ProcessHandle.current()
                        .children()
                        .filter(it -> it.info().commandLine().orElse("").endsWith("--temporary"))
                        .count();
        assertEquals(1, servers);
    }

    /** The second program ends at once, without an address. */
    @Test
    public void missingOrWrongBinaryNamesTheRemedy() {
        SeriatimException missing =
                assertThrows(UnavailableException.class, () -> TemporaryServer.start("./absent"));
        assertTrue(missing.getMessage().contains("SERIATIM_BIN"));
        SeriatimException wrong =
                assertThrows(UnavailableException.class, () -> TemporaryServer.start("false"));
        assertTrue(wrong.getMessage().contains("did not start"));
    }

    /** The admin port is next to the client port, so the two are easily mixed up. */
    @Test
    public void httpServerIsNamedAsTheAdminPort() throws IOException {
        byte[] response = "HTTP/1.1 400 Bad Request\r\n\r\n".getBytes(StandardCharsets.US_ASCII);
        try (ServerSocket http = new ServerSocket(0, 8, InetAddress.getByName("127.0.0.1"))) {
            Callable<?> answer =
                    () -> {
                        while (true) {
                            try (Socket socket = http.accept()) {
                                socket.getOutputStream().write(response);
                                socket.getInputStream().readAllBytes();
                            }
                        }
                    };
            new Thread(new FutureTask<>(answer)).start();
            ClientOptions options = ClientOptions.defaults().withTimeout(Duration.ofSeconds(2));
            String address = "127.0.0.1:" + http.getLocalPort();
            String message =
                    assertThrows(UnavailableException.class, () -> Tables.open(address, options))
                            .getMessage();
            assertTrue(message, message.contains("admin port"));
        }
    }
}
