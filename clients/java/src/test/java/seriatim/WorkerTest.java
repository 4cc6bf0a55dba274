package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;
import org.junit.function.ThrowingRunnable;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.logging.Logger;

/** What the conformance scenarios cannot show of job queues, on a scripted server. */
public final class WorkerTest {
    private static final int INVALID = 4;
    private static final int STORE = 6;
    private static final int UNKNOWN = 7;
    private static final WorkerOptions UNTIL_IDLE =
            WorkerOptions.defaults().withIdle(Duration.ZERO);

    @Rule public final Timeout timeout = Timeout.seconds(60);

    private final Logger logger = Logger.getLogger("seriatim");
    private final List<String> warnings = new ArrayList<>();
    private Peer peer;
    private Tables db;
    private Thread caller;

    /** Each test has its own peer. */
    @Before
    public void connect() throws IOException {
        peer = Peer.ofTables();
        db = peer.tables();
        logger.setFilter(record -> !warnings.add(record.getMessage()));
    }

    /** Also ends the calls that still wait. */
    @After
    public void close() throws IOException {
        peer.close();
        logger.setFilter(null);
    }

    private CompletableFuture<?> start(Runnable call) {
        return CompletableFuture.runAsync(
                call,
                task -> {
                    caller = new Thread(task);
                    caller.start();
                });
    }

    private static Encoder ok() {
        return new Encoder().u8(0).u64(7);
    }

    private static Encoder failure(int kind) {
        return new Encoder().u8(kind).u8(0).varint(0).text("the peer's reason");
    }

    private static Encoder job(int state) {
        return ok().u8(state).text("key").text("5-0").varint(3).text("mail");
    }

    private Peer.Request expectEnding(Op op, Encoder end) throws IOException {
        Peer.Request request = peer.expect(op);
        byte[] body = request.body();
        assertArrayEquals(
                end.toArray(), Arrays.copyOfRange(body, body.length - end.size(), body.length));
        return request;
    }

    private Peer.Request expectAction(int action) throws IOException {
        return expectEnding(Op.TRANSACTION, new Encoder().u64(7).u8(action));
    }

    private Peer.Request expectDefaultLease() throws IOException {
        Encoder lease = new Encoder().u8(10).text("q").varint(60_000).varint(20);
        return expectEnding(Op.TRANSACTION_EXTENDED, lease);
    }

    private void answerLease(Encoder reply) throws IOException {
        peer.reply(expectDefaultLease(), reply);
        peer.reply(expectAction(StepCall.COMMIT), ok().varint(1));
    }

    private static String refused(ThrowingRunnable call) {
        return assertThrows(IllegalArgumentException.class, call).getMessage();
    }

    /** The peer answers nothing, so a call that sent a request would hang. */
    @Test
    public void badArgumentsAreRefusedBeforeAnyRequest() {
        TableOptions plain = TableOptions.defaults();
        refused(() -> UNTIL_IDLE.withLease(Duration.ZERO));
        refused(() -> UNTIL_IDLE.withAttempts(0));
        refused(() -> UNTIL_IDLE.withIdle(Duration.ofMillis(-1)));
        refused(() -> UNTIL_IDLE.withTransaction(plain.withIdempotencyKey("k")));
        refused(() -> UNTIL_IDLE.withTransaction(plain.withDeadline(Duration.ofSeconds(1))));
        refused(() -> db.work("q".repeat(256), job -> {}));
        refused(() -> db.enqueue("q", "mail", Duration.ofMillis(-1)));
        Tables keyed = db.withOptions(plain.withIdempotencyKey("k"));
        refused(() -> keyed.enqueue("q", "mail", Duration.ofMillis(-1)));
        refused(() -> keyed.enqueue("q".repeat(256), "mail"));
        assertThrows(NullPointerException.class, () -> db.work("q", null));
        assertThrows(NullPointerException.class, () -> db.work("q", Job::id, null, UNTIL_IDLE));
        assertThrows(NullPointerException.class, () -> keyed.enqueue("q", (byte[]) null));
    }

    /** Either call would commit by itself. */
    @Test
    public void workAndEnqueueAreRefusedInsideAFunction() {
        String work = db.run(tx -> refused(() -> db.work("q", job -> {})));
        assertTrue(work, work.startsWith("Tables.work inside"));
        String enqueue = db.run(tx -> refused(() -> db.enqueue("q", "mail")));
        assertTrue(enqueue, enqueue.startsWith("Tables.enqueue inside"));
    }

    /** The delay is rounded up, so that no job is due too early. */
    @Test
    public void enqueueIsAWriteOfAnExtendedRequest() throws IOException {
        Duration delay = Duration.ofMillis(299).plusNanos(1);
        CompletableFuture<?> run =
                start(() -> db.run(tx -> tx.enqueue("q", "a").enqueue("q", "b", delay)));
        Encoder writes = new Encoder().u8(StepCall.WRITE);
        writes.u8(6).text("q").text("a").varint(0).u8(6).text("q").text("b").varint(300);
        peer.reply(expectEnding(Op.TRANSACTION_EXTENDED, writes), ok());
        peer.reply(expectAction(StepCall.COMMIT), ok().varint(1));
        run.join();
    }

    /** The worker takes no idempotency key from its view, or it could commit only once. */
    @Test
    public void workerDeletesTheJobAndSavesInOneCommit() throws IOException {
        Tables keyed = db.withOptions(TableOptions.defaults().withIdempotencyKey("k"));
        JobFunction<String> perform = job -> job.id() + job.payload() + job.attempt();
        CompletableFuture<?> worker =
                start(() -> keyed.work("q", perform, (tx, it) -> tx.put("t", "k", it), UNTIL_IDLE));
        answerLease(job(1));
        Encoder get = new Encoder().u8(StepCall.GET).text("q").varint(1).text("key");
        peer.reply(expectEnding(Op.TRANSACTION, get), ok().u8(1).text("mail"));
        Encoder commit = new Encoder().u64(7).u8(StepCall.COMMIT).u8(1).text("q").text("key");
        commit.u8(0).text("t").text("k").text("5-0mail3");
        peer.reply(expectEnding(Op.TRANSACTION, commit), ok().varint(2));
        answerLease(ok().u8(0));
        worker.join();
        assertEquals(List.of(), warnings);
    }

    /** The first job is given up, the second fails, and the third is taken over. */
    @Test
    public void workerLogsEachUnfinishedJobAndGoesOn() throws IOException {
        List<Job> seen = new ArrayList<>();
        JobAction failsOnce =
                job -> {
                    seen.add(job);
                    if (seen.size() == 1) {
                        throw new IOException("no mail server");
                    }
                };
        CompletableFuture<?> worker = start(() -> db.work("q", failsOnce, UNTIL_IDLE));
        answerLease(job(2));
        answerLease(job(1));
        answerLease(job(1));
        peer.reply(peer.expect(Op.TRANSACTION), ok().u8(0));
        expectAction(StepCall.ABORT);
        answerLease(ok().u8(0));
        worker.join();
        assertEquals(2, seen.size());
        assertTrue(warnings.toString().matches(".*given up.*has failed.*taken over.*"));
    }

    /** A commit in doubt and a failed store are setbacks, even with an idle time of zero. */
    @Test
    public void workerLogsSetbacksOnceAndEndsAtInvalid() throws IOException {
        WorkerOptions options = UNTIL_IDLE.withLease(Duration.ofNanos(1)).withUnlimitedAttempts();
        CompletableFuture<?> worker = start(() -> db.work("q", job -> {}, options));
        Encoder lease = new Encoder().u8(10).text("q").varint(1).varint(0);
        peer.reply(expectEnding(Op.TRANSACTION_EXTENDED, lease), job(1));
        peer.reply(expectAction(StepCall.COMMIT), failure(UNKNOWN));
        peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), failure(STORE));
        peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), failure(INVALID));
        Peer.failure(InvalidRequestException.class, worker);
        assertEquals(1, warnings.size());
    }

    /** A new connection would get the same answer. */
    @Test
    public void refusedTokenEndsTheWorker() throws IOException {
        CompletableFuture<?> worker = start(() -> db.work("q", job -> {}));
        peer.refuse(expectDefaultLease(), ServerException.UNAUTHORIZED);
        Peer.failure(UnauthorizedException.class, worker);
    }

    /** The pause is the worker's only timed wait. If it is missed, the next Lease is waiting. */
    private CompletableFuture<?> startPausingWorker() throws IOException {
        CompletableFuture<?> worker = start(() -> db.work("q", job -> {}));
        answerLease(ok().u8(0));
        long missedAt = Time.now() + Time.SECOND;
        while (caller.getState() != Thread.State.TIMED_WAITING && Time.now() < missedAt) {
            Thread.yield();
        }
        assertFalse(worker.isDone());
        return worker;
    }

    /** Closing the client is the way to stop a worker from another thread. */
    @Test
    public void closeDuringThePauseMakesTheWorkerReturn() throws IOException {
        CompletableFuture<?> worker = startPausingWorker();
        db.close();
        worker.join();
        assertEquals(List.of(), warnings);
    }

    /** A worker's own pause is too short to show that the close has ended it. */
    @Test
    public void closeEndsAPauseOfAnyLength() {
        Engine engine = Engine.start("127.0.0.1:" + peer.port(), Peer.PATIENT.forTables());
        CompletableFuture<?> pause = start(() -> engine.awaitClose(Time.FOREVER));
        engine.close();
        pause.join();
    }

    /** As it ends a consumer. */
    @Test
    public void interruptDuringThePauseCancelsTheWorker() throws IOException {
        CompletableFuture<?> worker = startPausingWorker();
        caller.interrupt();
        Peer.failure(CancelledException.class, worker);
    }

    /** The exception has cleared the interrupt flag, so the next Lease would not notice it. */
    @Test
    public void interruptDuringPerformCancelsTheWorker() throws IOException {
        JobAction interrupted =
                job -> {
                    throw new InterruptedException();
                };
        CompletableFuture<?> worker = start(() -> db.work("q", interrupted));
        answerLease(job(1));
        Peer.failure(CancelledException.class, worker);
    }
}
