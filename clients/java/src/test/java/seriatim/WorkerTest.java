package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNotEquals;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;
import org.junit.function.ThrowingRunnable;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.logging.Logger;

/** What the conformance scenarios cannot show of job queues, on a scripted server. */
public final class WorkerTest {
    private static final int INVALID = 4;
    private static final int STORE = 6;
    private static final int UNKNOWN = 7;
    private static final WorkerOptions UNTIL_IDLE =
            WorkerOptions.defaults().withIdle(Duration.ZERO);

    private static final SaveFunction<Object> SAVE = (tx, _) -> tx.put("t", "k", "saved");

    @Rule public final Timeout timeout = Timeout.seconds(60);

    private final Logger logger = Logger.getLogger("seriatim");
    private final List<String> warnings = new CopyOnWriteArrayList<>();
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

    private static Encoder result(int number) {
        return new Encoder().u8(0).u8(number);
    }

    private static Encoder job() {
        return result(1).text("receipt").text("5-0").varint(3).text("mail");
    }

    /** Waits until the thread is interrupted. */
    private static String hang(CountDownLatch started) throws InterruptedException {
        started.countDown();
        new CountDownLatch(1).await();
        return "";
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

    private Peer.Request expectOfWorker(int action) throws IOException {
        Peer.Request request = peer.expect(Op.WORKER);
        assertEquals(action, request.body()[0]);
        return request;
    }

    /** Answers a request of the worker, and returns its body as text. */
    private String serve(int action, Encoder reply) throws IOException {
        Peer.Request request = expectOfWorker(action);
        peer.reply(request, reply);
        return new String(request.body(), StandardCharsets.ISO_8859_1);
    }

    private Peer.Request expectFinish() throws IOException {
        return expectEnding(Op.TRANSACTION_JOBS, new Encoder().u8(11).text("q").text("receipt"));
    }

    private void serveSave() throws IOException {
        peer.reply(expectFinish(), ok().u8(1));
        peer.reply(expectEnding(Op.TRANSACTION, new Encoder().text("saved")), ok().varint(1));
    }

    /** The number of the worker in a Take or a Leave of the queue "q". */
    private static long workerOf(Peer.Request request) {
        return new Decoder(request.body(), 3, 8).u64();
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
        refused(() -> UNTIL_IDLE.withConcurrency(0));
        refused(() -> UNTIL_IDLE.withTimeLimit(Duration.ZERO));
        refused(() -> UNTIL_IDLE.withRetryPause(Duration.ZERO));
        refused(() -> db.work("q", _ -> {}, UNTIL_IDLE.withTransaction(plain.withLabel("l"))));
        refused(() -> db.failedJobs("q", -1));
        refused(() -> db.cancelJob("q", "1".repeat(256)));
        refused(() -> UNTIL_IDLE.withIdle(Duration.ofMillis(-1)));
        refused(() -> UNTIL_IDLE.withTransaction(plain.withIdempotencyKey("k")));
        refused(() -> UNTIL_IDLE.withTransaction(plain.withDeadline(Duration.ofSeconds(1))));
        refused(() -> db.work("q".repeat(256), _ -> {}));
        refused(() -> db.enqueue("q", "mail", Duration.ofMillis(-1)));
        Tables keyed = db.withOptions(plain.withIdempotencyKey("k"));
        refused(() -> keyed.enqueue("q", "mail", Duration.ofMillis(-1)));
        refused(() -> keyed.enqueue("q".repeat(256), "mail"));
        assertThrows(NullPointerException.class, () -> db.work("q", null));
        assertThrows(NullPointerException.class, () -> db.work("q", Job::id, null, UNTIL_IDLE));
        assertThrows(NullPointerException.class, () -> keyed.enqueue("q", (byte[]) null));
    }

    /** Each call would commit by itself. */
    @Test
    public void workAndEnqueueAreRefusedInsideAFunction() {
        String work = db.run(_ -> refused(() -> db.work("q", _ -> {})));
        assertTrue(work, work.startsWith("Tables.work inside"));
        String enqueue = db.run(_ -> refused(() -> db.enqueue("q", "mail")));
        assertTrue(enqueue, enqueue.startsWith("Tables.enqueue inside"));
        String retry = db.run(_ -> refused(() -> db.retryJob("q", "5-0")));
        assertTrue(retry, retry.startsWith("Tables.retryJob inside"));
    }

    /** The delay is rounded up, so that no job is due too early. */
    @Test
    public void enqueueSendsTheIdThatItReturns() throws IOException {
        Duration delay = Duration.ofMillis(299).plusNanos(1);
        CompletableFuture<String> id = new CompletableFuture<>();
        CompletableFuture<?> run =
                start(() -> db.run(tx -> id.complete(tx.enqueueJob("q", "a", delay))));
        Encoder write = new Encoder().u8(7).text("q").text(id.join()).text("a").varint(300);
        peer.reply(expectEnding(Op.TRANSACTION_JOBS, write), ok());
        peer.reply(expectAction(StepCall.COMMIT), ok().varint(1));
        run.join();
    }

    /** Jobs of one millisecond run in the order of their IDs. */
    @Test
    public void idsAscend() {
        long last = 1_000_000_000;
        for (int count = 0; count < 100; count++) {
            long number = Long.parseUnsignedLong(JobIds.next().replaceFirst("-\\d+$", ""));
            assertTrue(Long.compareUnsigned(number, last) > 0);
            last = number;
        }
    }

    /** A reply may have fewer jobs than were asked for. */
    @Test
    public void failedJobsFollowsTheCursorUpToItsLimit() throws IOException {
        List<FailedJob> jobs = new ArrayList<>();
        CompletableFuture<?> call = start(() -> jobs.addAll(db.failedJobs("q", 2)));
        Encoder part = ok().text("next").text("5-0").varint(3).varint(5000).text("no").text("mail");
        peer.reply(expectEnding(Op.TRANSACTION_JOBS, new Encoder().text("").varint(2)), part);
        peer.reply(expectEnding(Op.TRANSACTION_JOBS, new Encoder().text("next").varint(1)), part);
        call.join();
        FailedJob job = jobs.get(1);
        assertEquals(
                List.of("5-0", 3, Instant.ofEpochSecond(5), "no", "mail"),
                List.of(job.id(), job.attempts(), job.failedAt(), job.error(), job.payload()));
    }

    /** The worker takes no idempotency key from its view, or it could commit only once. */
    @Test
    public void plainWorkerSavesOnTheThreadOfItsCaller() throws IOException {
        Tables keyed = db.withOptions(TableOptions.defaults().withIdempotencyKey("k"));
        JobFunction<String> perform =
                job -> {
                    assertSame(caller, Thread.currentThread());
                    return job.id() + job.payload() + job.attempt();
                };
        CompletableFuture<?> worker =
                start(() -> keyed.work("q", perform, (tx, it) -> tx.put("t", "k", it), UNTIL_IDLE));
        Encoder policyAndWait = new Encoder().varint(60_000).varint(20).varint(0).varint(0);
        peer.reply(expectEnding(Op.WORKER, policyAndWait), job());
        peer.reply(expectFinish(), ok().u8(1));
        Encoder commit = new Encoder().u64(7).u8(StepCall.COMMIT);
        commit.u8(0).text("t").text("k").text("5-0mail3");
        peer.reply(expectEnding(Op.TRANSACTION, commit), ok().varint(2));
        serve(WorkerCall.TAKE, result(0));
        worker.join();
        assertEquals(List.of(), warnings);
    }

    /** The first job fails and is given up, and the second no longer exists when it is saved. */
    @Test
    public void workerLogsEachUnfinishedJobAndGoesOn() throws IOException {
        List<Job> seen = new ArrayList<>();
        JobFunction<String> failsOnce =
                job -> {
                    seen.add(job);
                    if (seen.size() == 1) {
                        throw new IOException("no mail server");
                    }
                    return "";
                };
        CompletableFuture<?> worker = start(() -> db.work("q", failsOnce, SAVE, UNTIL_IDLE));
        serve(WorkerCall.TAKE, job());
        String fail = serve(WorkerCall.FAIL, result(2));
        assertTrue(fail, fail.matches("(?s).*IOException: no mail server\\s+at .*"));
        serve(WorkerCall.TAKE, job());
        peer.reply(expectFinish(), ok().u8(0));
        peer.reply(expectAction(StepCall.COMMIT), ok().varint(0));
        serve(WorkerCall.TAKE, result(0));
        worker.join();
        assertTrue(warnings.toString().matches(".*has failed.*given up.*dropped.*"));
    }

    /** A commit in doubt and a failed store are setbacks, even with an idle time of zero. */
    @Test
    public void workerKeepsItsResultThroughAnOutage() throws IOException {
        CompletableFuture<?> worker = start(() -> db.work("q", Job::id, SAVE, UNTIL_IDLE));
        serve(WorkerCall.TAKE, failure(STORE));
        serve(WorkerCall.TAKE, failure(STORE));
        serve(WorkerCall.TAKE, job());
        peer.reply(expectFinish(), ok().u8(1));
        peer.reply(peer.expect(Op.TRANSACTION), failure(UNKNOWN));
        serveSave();
        serve(WorkerCall.TAKE, failure(INVALID));
        Peer.failure(InvalidRequestException.class, worker);
        assertEquals(1, warnings.size());
    }

    /** A new connection would get the same answer. */
    @Test
    public void refusedTakeEndsTheWorker() throws IOException {
        CompletableFuture<?> worker = start(() -> db.work("q", _ -> {}));
        peer.refuse(expectOfWorker(WorkerCall.TAKE), ServerException.UNKNOWN_OP);
        Peer.failure(ServerException.class, worker);
        worker = start(() -> db.work("q", _ -> {}));
        peer.refuse(expectOfWorker(WorkerCall.TAKE), ServerException.UNAUTHORIZED);
        Peer.failure(UnauthorizedException.class, worker);
    }

    /** The job keeps the error, so that an operator can see what has ended the worker. */
    @Test
    public void errorFailsTheJobAndEndsTheWorker() throws IOException {
        JobAction overflows =
                _ -> {
                    throw new StackOverflowError();
                };
        CompletableFuture<?> worker =
                start(() -> db.work("q", overflows, UNTIL_IDLE.withTimeLimit(Duration.ofDays(1))));
        serve(WorkerCall.TAKE, job());
        assertTrue(serve(WorkerCall.FAIL, result(1).varint(1000)).contains("StackOverflowError"));
        Peer.failure(StackOverflowError.class, worker);
    }

    /** The job was cancelled, so the failure of its perform is nothing to report. */
    @Test
    public void workerRenewsUntilItsJobIsGone() throws IOException {
        WorkerOptions options =
                UNTIL_IDLE.withLease(Duration.ofMillis(30)).withTimeLimit(Duration.ofDays(1));
        CompletableFuture<?> worker =
                start(() -> db.work("q", _ -> hang(new CountDownLatch(1)), options));
        serve(WorkerCall.TAKE, job());
        serve(WorkerCall.RENEW, result(1));
        serve(WorkerCall.RENEW, failure(STORE));
        serve(WorkerCall.RENEW, result(0));
        serve(WorkerCall.TAKE, result(0));
        worker.join();
        assertEquals(List.of(), warnings);
    }

    /** This perform ignores its interrupt, as a read from a socket does. */
    @Test
    public void performIsLeftBehindAtItsTimeLimit() throws IOException {
        CompletableFuture<Void> end = new CompletableFuture<>();
        CompletableFuture<Boolean> isInterruptedDaemon = new CompletableFuture<>();
        JobAction stuck =
                _ -> {
                    end.join();
                    isInterruptedDaemon.complete(
                            Thread.interrupted() && Thread.currentThread().isDaemon());
                };
        CompletableFuture<?> worker =
                start(() -> db.work("q", stuck, UNTIL_IDLE.withTimeLimit(Duration.ofMillis(1))));
        serve(WorkerCall.TAKE, job());
        assertTrue(serve(WorkerCall.FAIL, result(1).varint(1000)).contains("time limit of 1 ms"));
        serve(WorkerCall.TAKE, result(0));
        worker.join();
        end.complete(null);
        assertTrue(isInterruptedDaemon.join());
    }

    /** The waiting Take may have been about to get a job. */
    @Test
    public void workerIsIdleOnlyIfALoneTakeFindsNoJob() throws IOException {
        CompletableFuture<Void> end = new CompletableFuture<>();
        CompletableFuture<?> worker =
                start(() -> db.work("q", _ -> end.join(), UNTIL_IDLE.withConcurrency(2)));
        serve(WorkerCall.TAKE, job());
        Peer.Request waiting = expectOfWorker(WorkerCall.TAKE);
        end.complete(null);
        serve(WorkerCall.COMPLETE, result(1));
        serve(WorkerCall.TAKE, result(0));
        assertEquals(workerOf(waiting), workerOf(expectOfWorker(WorkerCall.LEAVE)));
        peer.reply(waiting, result(0));
        Peer.Request last = expectOfWorker(WorkerCall.TAKE);
        assertNotEquals(workerOf(waiting), workerOf(last));
        peer.reply(last, result(0));
        worker.join();
    }

    private void serveJobThatComesTooLate(Runnable stop) throws IOException {
        Peer.Request take = expectOfWorker(WorkerCall.TAKE);
        stop.run();
        serve(WorkerCall.LEAVE, new Encoder().u8(0));
        assertFalse(db.awaitWorkers(Duration.ZERO));
        peer.reply(take, job());
        serve(WorkerCall.RELEASE, result(1));
    }

    /** Otherwise the job would wait for its lease, and lose an attempt. */
    @Test
    public void stoppedWorkerReleasesAJobThatComesTooLate() throws IOException {
        CompletableFuture<?> interrupted = start(() -> db.work("q", _ -> {}));
        serveJobThatComesTooLate(caller::interrupt);
        Peer.failure(CancelledException.class, interrupted);

        CompletableFuture<?> stopped = start(() -> db.work("q", _ -> {}));
        serveJobThatComesTooLate(db::stopWorkers);
        assertTrue(db.awaitWorkers(Duration.ofDays(1)));
        stopped.join();
    }

    /** Closing the client is a way to stop a worker from another thread. */
    @Test
    public void closeMakesAWaitingWorkerReturn() throws IOException {
        CompletableFuture<?> worker = start(() -> db.work("q", _ -> {}));
        expectOfWorker(WorkerCall.TAKE);
        db.close();
        worker.join();
        assertEquals(List.of(), warnings);
    }

    /** The closed client has no connection left. */
    @Test
    public void closeDuringPerformSavesOverANewConnection() throws IOException {
        JobFunction<String> closes =
                _ -> {
                    db.close();
                    return "";
                };
        CompletableFuture<?> worker = start(() -> db.work("q", closes, SAVE));
        serve(WorkerCall.TAKE, job());
        peer.accept();
        serveSave();
        worker.join();
        assertThrows(UnavailableException.class, () -> db.work("q", _ -> {}));
    }

    /** The flag would fail the save's requests, so the worker clears it for that time. */
    @Test
    public void interruptedWorkerSavesAPerformThatSucceeds() throws IOException {
        JobFunction<String> interrupted =
                _ -> {
                    Thread.currentThread().interrupt();
                    return "";
                };
        Runnable work =
                () -> {
                    assertThrows(CancelledException.class, () -> db.work("q", interrupted, SAVE));
                    assertTrue(Thread.interrupted());
                };
        CompletableFuture<?> worker = start(work);
        serve(WorkerCall.TAKE, job());
        serveSave();
        worker.join();
    }

    /** On the caller's thread, and on one of the client's. */
    @Test
    public void performThatAnInterruptEndsIsReleased() throws IOException, InterruptedException {
        for (WorkerOptions options :
                List.of(UNTIL_IDLE, UNTIL_IDLE.withTimeLimit(Duration.ofDays(1)))) {
            CountDownLatch started = new CountDownLatch(1);
            CompletableFuture<?> worker = start(() -> db.work("q", _ -> hang(started), options));
            serve(WorkerCall.TAKE, job());
            started.await();
            caller.interrupt();
            serve(WorkerCall.RELEASE, result(1));
            Peer.failure(CancelledException.class, worker);
        }
    }
}
