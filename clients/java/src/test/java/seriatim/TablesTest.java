package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.ClassRule;
import org.junit.Rule;
import org.junit.Test;
import org.junit.function.ThrowingRunnable;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.lang.reflect.Field;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import java.util.stream.Stream;

/** The parts of the table API that the conformance suite cannot see. */
public final class TablesTest {
    @ClassRule public static final Server SERVER = Server.ofTables();
    @Rule public final Timeout timeout = Timeout.seconds(60);

    private final Tables db = Tables.open(SERVER.address(), Peer.PATIENT);
    private Thread caller;

    /** Each test has its own client. */
    @After
    public void close() {
        db.close();
    }

    private <T> CompletableFuture<T> start(Supplier<T> call) {
        return CompletableFuture.supplyAsync(
                call,
                task -> {
                    caller = new Thread(task);
                    caller.start();
                });
    }

    private static Encoder ok() {
        return new Encoder().u8(0).u64(7);
    }

    private static void expectAbort(Peer peer) throws IOException {
        assertArrayEquals(
                new Encoder().u64(7).u8(StepCall.ABORT).toArray(),
                peer.expect(Op.TRANSACTION).body());
    }

    private static void refused(ThrowingRunnable call) {
        assertThrows(IllegalArgumentException.class, call);
    }

    /** The rival makes a spare lose its conflict, which the caller must not notice. */
    @Test
    public void sparesThatLoseCostNoAttemptAndRepeatNoWrite() {
        TableOptions once = TableOptions.defaults().withAttempts(1);
        int[] calls = {0};
        try (Tables rival = Tables.open(SERVER.address(), Peer.PATIENT)) {
            for (int made = 0; made < 30; made++) {
                rival.run(tx -> tx.put("spares", "same", "rival"));
                db.run(once, tx -> tx.put("spares", "same", "" + ++calls[0]).add("sums", "n", 1));
            }
        }
        assertEquals(Optional.of("30"), db.get("spares", "same"));
        assertEquals(30, (long) db.run(tx -> tx.counter("sums", "n")));
    }

    /** A write also copies its arguments. */
    @Test
    public void badArgumentsLeaveTheTransactionUsable() {
        byte[] bytes = {-1};
        db.run(tx -> {
            refused(() -> tx.put("t".repeat(256), "k", ""));
            refused(() -> tx.get("args", "k".repeat(16_385)));
            refused(() -> tx.put("args", "k", "\ud800"));
            refused(() -> tx.put("args", "k", new byte[16 << 20]));
            refused(() -> tx.scan("args").limit(-1));
            assertThrows(NullPointerException.class, () -> tx.put("args", "k", (byte[]) null));
            tx.put("args", "binary", bytes).put("args", "empty", "").put("args", "mark", "\ufffd");
            return bytes[0]++;
        });
        assertEquals(
                List.of(Optional.empty(), Optional.of(""), Optional.of("\ufffd")),
                db.getMany("args", "k", "empty", "mark"));
        assertArrayEquals(new byte[] {-1}, db.getBytes("args", "binary").orElseThrow());
        refused(() -> db.get("args", "binary"));
        refused(() -> db.settle(0));
        refused(() -> db.follow(""));
        refused(() -> db.snapshot(Duration.ofHours(25)));
    }

    /** Otherwise a write would be lost silently. */
    @Test
    public void useAfterTheEndIsRefused() {
        TableTransaction ended = db.run(tx -> tx.put("ended", "a", ""));
        assertThrows(IllegalStateException.class, () -> ended.put("ended", "b", ""));
        Iterator<TableEntry> scan = db.run(tx -> tx.scan("ended").iterator());
        assertThrows(IllegalStateException.class, scan::hasNext);
        refused(() -> db.run(tx -> CompletableFuture.completedFuture(tx.put("ended", "b", ""))));
        assertFalse(db.get("ended", "b").isPresent());
        db.close();
        assertThrows(UnavailableException.class, () -> db.run(_ -> 1));
    }

    /** The server takes one request of a transaction at a time. */
    @Test
    public void threadsShareATransaction() {
        long sum =
                db.run(tx -> {
                    IntStream.range(0, 100)
                            .parallel()
                            .forEach(_ -> tx.add("shared", "n", 1).counter("shared", "n"));
                    return tx.scan("shared").iterator().next().counter();
                });
        assertEquals(100, sum);
    }

    /** It is neither retried nor taken for the outer outcome. */
    @Test
    public void failureOfANestedRunIsTheFunctionsOwn() {
        List<TableTransaction> attempts = new ArrayList<>();
        TableOptions independent = TableOptions.defaults().withIndependent(true);
        TableFunction<?, RuntimeException> loses =
                tx -> {
                    tx.put("nested", "k", "loser").get("nested", "k");
                    return db.run(independent, rival -> rival.put("nested", "k", "winner"));
                };
        TableFunction<?, RuntimeException> outer =
                tx -> {
                    attempts.add(tx);
                    return db.run(independent.withAttempts(1), loses);
                };
        assertEquals(
                Optional.of("k"), assertThrows(ConflictException.class, () -> db.run(outer)).key());
        assertEquals(1, attempts.size());
        TableFunction<?, RuntimeException> doubts =
                _ -> {
                    throw new UnknownOutcomeException(7, null);
                };
        assertSame(
                Outcome.NOT_COMMITTED,
                assertThrows(FunctionException.class, () -> db.run(doubts)).outcome());
    }

    /** So acknowledging the position loses nothing. */
    @Test
    public void followersPositionExcludesUnreadCommits() {
        Follower follower = db.follow("reader");
        Stream.of("1", "2").forEach(text -> db.run(tx -> tx.emit("topic", text)));
        assertEquals(follower.iterator().next().position(), follower.position());
        assertEquals("2", follower.poll(Duration.ZERO).get(0).messages().get(0).payload());
    }

    /** Its late reply has commits that the caller never got. */
    @Test
    public void interruptedPollKeepsItsCursor() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            CompletableFuture<Follower> follower = start(peer.tables()::follow);
            peer.reply(peer.expect(Op.FOLLOW), new Encoder().text("old").u8(0).text("1:1"));
            CompletableFuture<?> poll = start(() -> follower.join().poll(Duration.ZERO));
            Peer.Request first = peer.expect(Op.FOLLOW);
            caller.interrupt();
            Peer.failure(CancelledException.class, poll);
            peer.reply(first, new Encoder().text("new").u8(0).text("1:2"));
            CompletableFuture<?> behind = start(peer.tables()::tables);
            peer.reply(peer.expect(Op.TABLES), new byte[1]);
            behind.join();
            start(() -> follower.join().poll(Duration.ZERO));
            assertArrayEquals(first.body(), peer.expect(Op.FOLLOW).body());
        }
    }

    /** A caller's second call is on a {@link Loan}, unless the machine stalls. */
    @Test
    public void callerThatReadsForItselfSharesTheConnectionAndCanBeStopped() throws IOException {
        for (boolean closes : List.of(false, true)) {
            try (Peer peer = Peer.ofTables()) {
                CompletableFuture<?> lone =
                        start(() -> Stream.generate(peer.tables()::tables).count());
                Thread reader = caller;
                for (int round = 0; round < 200; round++) {
                    Peer.Request own = peer.expect(Op.TABLES);
                    if (round == 100 && closes) {
                        CompletableFuture<?> other = start(peer.tables()::tables);
                        peer.reply(peer.expect(Op.TABLES), new byte[1]);
                        assertEquals(List.of(), other.join());
                    }
                    peer.reply(own, new byte[1]);
                }
                peer.expect(Op.TABLES);
                if (closes) {
                    peer.tables().close();
                    Peer.failure(UnavailableException.class, lone);
                } else {
                    reader.interrupt();
                    Peer.failure(CancelledException.class, lone);
                }
            }
        }
    }

    /** It would hold its snapshot and its place in a queue. */
    @Test
    public void interruptedBeginIsAbortedOnItsReply() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            CompletableFuture<?> snapshot = start(peer.tables()::snapshot);
            Peer.Request begin = peer.expect(Op.TRANSACTION);
            caller.interrupt();
            Peer.failure(CancelledException.class, snapshot);
            peer.reply(begin, ok());
            expectAbort(peer);
        }
    }

    /** Only an error that says "no effect" gives the outcome. */
    @Test
    public void commitWithoutAnOutcomeStaysInDoubt() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            for (String fault : List.of("interrupt", "truncated", "99", "12")) {
                CompletableFuture<?> run =
                        start(() -> peer.tables().run(tx -> tx.delete("t", "k")));
                peer.reply(peer.expect(Op.TRANSACTION), ok());
                Peer.Request commit = peer.expect(Op.TRANSACTION);
                if (fault.equals("interrupt")) {
                    caller.interrupt();
                } else if (fault.equals("truncated")) {
                    peer.reply(commit, ok());
                } else {
                    peer.refuse(commit, Integer.parseInt(fault));
                }
                assertSame(
                        fault,
                        fault.equals("12") ? Outcome.NOT_COMMITTED : Outcome.UNKNOWN,
                        run.handle((_, error) -> SeriatimException.within(error)).join().outcome());
            }
            expectAbort(peer);
        }
    }

    /** The other thread may have more to write. */
    @Test
    public void pendingCallPreventsTheCommit() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            CompletableFuture<Peer.Request> read = new CompletableFuture<>();
            TableFunction<?, IOException> hasty =
                    tx -> {
                        start(() -> tx.put("t", "a", "1").get("t", "b"));
                        return read.complete(peer.expect(Op.TRANSACTION));
                    };
            FutureTask<?> run = new FutureTask<>(() -> peer.tables().run(hasty));
            Thread runner = new Thread(run);
            runner.start();
            read.join();
            while (runner.getState() != Thread.State.WAITING) {
                Thread.yield();
            }
            peer.reply(read.join(), ok().u8(0));
            expectAbort(peer);
            Throwable error = assertThrows(ExecutionException.class, run::get).getCause();
            assertSame(IllegalStateException.class, error.getClass());
        }
    }

    /** The poll asks in short rounds, so that it notices an outage. */
    @Test
    public void acknowledgeRunsBesideALongPoll() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            CompletableFuture<Follower> follower = start(peer.tables()::follow);
            Encoder place = new Encoder().text("c").u8(0).text("1:1");
            peer.reply(peer.expect(Op.FOLLOW), place);
            start(() -> follower.join().poll(Duration.ofDays(1)));
            byte[] poll = peer.expect(Op.FOLLOW).body();
            CompletableFuture<?> done = follower.thenAcceptAsync(it -> it.acknowledge("1:1"));
            peer.reply(peer.expect(Op.FOLLOW), place);
            done.join();
            assertTrue(poll.length <= new Encoder().u8(1).text("").text("c").varint(10_000).size());
        }
    }

    /** Each reply is prompt, and has only one of a million values. */
    @Test
    public void requestsOfACallShareItsDeadline() throws Exception {
        try (Peer peer = Peer.ofTables()) {
            Field engine = Tables.class.getDeclaredField("engine");
            engine.setAccessible(true); // As an option, the timeout would also limit connecting.
            HostedTransaction tx =
                    new HostedTransaction((Engine) engine.get(peer.tables()), Time.SECOND / 4, 7);
            List<byte[]> keys = Collections.nCopies(1_000_000, new byte[1]);
            Callable<?> answer =
                    () -> {
                        while (true) {
                            peer.reply(peer.expect(Op.TRANSACTION), ok().u8(0));
                        }
                    };
            new Thread(new FutureTask<>(answer)).start();
            assertThrows(UnavailableException.class, () -> tx.get("t", keys, false));
        }
    }

    /** The server ends the transaction by itself only if its first reply finishes the read. */
    @Test
    public void readThatTakesASecondReplyIsAborted() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            CompletableFuture<Long> small = start(() -> peer.tables().count(Range.of("t")));
            peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), ok().text("").varint(1));
            assertEquals(1, (long) small.join());
            CompletableFuture<Long> large = start(() -> peer.tables().count(Range.of("t")));
            peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), ok().text("more").varint(2));
            peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), ok().text("").varint(3));
            assertEquals(5, (long) large.join());
            start(peer.tables()::tables); // Without an abort, this request would be the next.
            expectAbort(peer);
        }
    }

    /** Asking again would never end. */
    @Test
    public void replyWithoutProgressIsMalformed() throws IOException {
        try (Peer peer = Peer.ofTables()) {
            CompletableFuture<?> get = start(() -> peer.tables().get("t", "k"));
            peer.reply(peer.expect(Op.TRANSACTION), ok());
            Peer.failure(MalformedReplyException.class, get);
            expectAbort(peer);
            CompletableFuture<?> scan =
                    start(() -> peer.tables().run(tx -> tx.scan("t").stream().count()));
            peer.reply(peer.expect(Op.TRANSACTION), ok().u8(1));
            Peer.failure(MalformedReplyException.class, scan);
        }
    }
}
