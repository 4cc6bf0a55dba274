package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import org.junit.Rule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;

/** Begins that an overloaded server refuses, or answers late. */
public final class OverloadTest {
    /** One way in which a server says that it is overloaded. */
    private interface Overload {
        void answer(Peer peer, Peer.Request begin) throws IOException;
    }

    private static final Overload ERROR = (peer, begin) -> peer.refuse(begin, 7);
    private static final Overload REFUSAL = (peer, begin) -> peer.reply(begin, new byte[] {4, 2});
    private static final Overload AGAIN = (peer, begin) -> peer.reply(begin, tableFailure(1));
    private static final Overload UNAVAILABLE = (peer, begin) -> peer.reply(begin, tableFailure(5));

    /** Commit number 0, which the peer's empty snapshots include. */
    private static final byte[] COMMITTED = {0, 0};

    private static final Duration BRIEF = Duration.ofMillis(100);

    @Rule public final Timeout timeout = Timeout.seconds(60);

    private static Encoder tableFailure(int kind) {
        return new Encoder().u8(kind).u8(1).varint(0).text("overloaded");
    }

    private static CompletableFuture<Long> writeOne(Transaction tx) {
        tx.write("a");
        return CompletableFuture.completedFuture(tx.id());
    }

    /** Refuses every request of a run, which must pause between them and end at its deadline. */
    private static void refuseUntilDeadline(
            Peer peer, Op op, Overload overload, CompletableFuture<?> run) {
        AtomicInteger requests = new AtomicInteger();
        Runnable refuseAll =
                () -> {
                    try {
                        while (true) {
                            overload.answer(peer, peer.expect(op));
                            requests.incrementAndGet();
                        }
                    } catch (IOException | IndexOutOfBoundsException _) {
                        // The test has closed the connection.
                    }
                };
        new Thread(refuseAll).start();
        Peer.failure(UnavailableException.class, run);
        // The pauses after 25 refusals take 2 s on average.
        assertTrue(requests + " requests", requests.get() <= 25);
    }

    /** The client's timeout is the deadline of a begin. */
    @Test
    public void overloadedBeginPausesUntilTheDeadline() throws IOException {
        for (Overload overload : List.of(REFUSAL, ERROR)) {
            try (Peer peer = new Peer()) {
                Client brief = peer.client().withTimeout(BRIEF);
                refuseUntilDeadline(
                        peer, Op.BEGIN, overload, brief.runAsync(OverloadTest::writeOne));
            }
        }
    }

    /** The deadline of the run covers all its attempts. */
    @Test
    public void overloadedTableBeginPausesUntilTheDeadline() throws IOException {
        for (Overload overload : List.of(AGAIN, UNAVAILABLE, ERROR)) {
            try (Peer peer = Peer.ofTables()) {
                Tables brief =
                        peer.tables().withOptions(TableOptions.defaults().withDeadline(BRIEF));
                refuseUntilDeadline(peer, Op.TRANSACTION, overload, startRead(brief));
            }
        }
    }

    private static CompletableFuture<Optional<String>> startRead(Tables db) {
        return CompletableFuture.supplyAsync(() -> db.run(tx -> tx.get("t", "a")));
    }

    /** The first read carries the begin. */
    @Test
    public void overloadedTableBeginIsRepeated() throws IOException {
        for (Overload overload : List.of(AGAIN, UNAVAILABLE, ERROR)) {
            try (Peer peer = Peer.ofTables()) {
                CompletableFuture<Optional<String>> run = startRead(peer.tables());
                overload.answer(peer, peer.expect(Op.TRANSACTION));
                peer.reply(peer.expect(Op.TRANSACTION), new Encoder().u8(0).u64(7).u8(1).text("1"));
                assertEquals(Optional.of("1"), run.join());
            }
        }
    }

    /** Each round has a plain begin and a chained one refused. */
    @Test
    public void overloadedBeginOfChainCostsNoAttempt() throws IOException {
        for (Overload overload : List.of(REFUSAL, ERROR)) {
            try (Peer peer = new Peer()) {
                Chain chain = peer.client().chain(TransactionOptions.defaults().withRetries(0));
                for (int round = 0; round < 2; round++) {
                    CompletableFuture<Long> run = chain.runAsync(OverloadTest::writeOne);
                    overload.answer(peer, peer.expect(Op.BEGIN));
                    long pointer = peer.grant(peer.expect(Op.BEGIN));
                    Peer.Request commit = peer.expect(Op.COMMIT);
                    overload.answer(peer, peer.expect(Op.BEGIN));
                    peer.reply(commit, COMMITTED);
                    assertEquals(pointer, (long) run.join());
                }
            }
        }
    }

    /** The late reply has a lower pointer and an older snapshot than the client has seen. */
    @Test
    public void beginMayBeAnsweredAfterLaterRequests() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Long> slow = peer.client().runAsync(OverloadTest::writeOne);
            Peer.Request late = peer.expect(Op.BEGIN);
            CompletableFuture<Long> fast = peer.client().runAsync(OverloadTest::writeOne);
            Encoder ahead = new Encoder().u8(0).u64(5000).varint(1);
            peer.reply(peer.expect(Op.BEGIN), ahead.u8(2).u64(1).varint(0).bytes(new byte[4]));
            peer.reply(peer.expect(Op.COMMIT), new byte[] {0, 2});
            assertEquals(5000, (long) fast.join());
            long pointer = peer.grant(late);
            peer.reply(peer.expect(Op.COMMIT), new byte[] {0, 4});
            assertEquals(pointer, (long) slow.join());
        }
    }

    /** Without the abort, its transaction would expire and stay invalid. */
    @Test
    public void lateChainedBeginIsReplacedAndAborted() throws IOException {
        try (Peer peer = new Peer()) {
            Chain chain = peer.client().chain();
            CompletableFuture<Long> run = chain.runAsync(OverloadTest::writeOne);
            peer.grant(peer.expect(Op.BEGIN));
            peer.reply(peer.expect(Op.COMMIT), COMMITTED);
            Peer.Request late = peer.expect(Op.BEGIN);
            run.join();
            CompletableFuture<Transaction> next = chain.beginAsync();
            assertEquals(peer.grant(peer.expect(Op.BEGIN)), next.join().id());
            long unused = peer.grant(late);
            assertArrayEquals(new Encoder().u64(unused).toArray(), peer.expect(Op.ABORT).body());
        }
    }
}
