package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertTrue;

import org.junit.After;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;

/** Queries, consumers and the limits of a run, with replies that a real server seldom sends. */
public final class ExtendedRequestsTest {
    private static final int LOST = 3;
    private static final int UNAVAILABLE = 5;

    @Rule public final Timeout timeout = Timeout.seconds(60);

    private Peer peer;
    private Tables db;
    private Thread caller;

    /** Each test has its own peer. */
    @Before
    public void connect() throws IOException {
        peer = Peer.ofTables();
        db = peer.tables();
    }

    /** Also ends the calls that still wait. */
    @After
    public void close() throws IOException {
        peer.close();
    }

    private <T> CompletableFuture<T> start(Supplier<T> call) {
        return CompletableFuture.supplyAsync(
                call,
                task -> {
                    caller = new Thread(task);
                    caller.start();
                });
    }

    private CompletableFuture<?> startConsumer(ConsumerOptions options, List<Commit> seen) {
        return start(() -> {
            db.consume("c", options, (_, commit) -> seen.add(commit));
            return null;
        });
    }

    private static Encoder ok() {
        return new Encoder().u8(0).u64(7);
    }

    private static Encoder retryable(int kind, long pauseMillis) {
        return new Encoder().u8(kind).u8(1).varint(pauseMillis).text("the peer's reason");
    }

    /** The reply to a Consume, with one commit that has a message. */
    private static Encoder batch() {
        Encoder reply = new Encoder().text("").u8(0).text("1:1").u64(7);
        reply.text("1:1").u64(5).varint(0).text("").varint(1);
        return reply.u8(Write.EMIT).text("topic").text("payload").u8(0);
    }

    private Peer.Request expectAction(int action) throws IOException {
        Peer.Request request = peer.expect(Op.TRANSACTION);
        assertArrayEquals(new Encoder().u64(7).u8(action).toArray(), request.body());
        return request;
    }

    private static void assertEndsWith(Encoder expected, Peer.Request request) {
        byte[] body = request.body();
        assertArrayEquals(
                expected.toArray(),
                Arrays.copyOfRange(body, body.length - expected.size(), body.length));
    }

    /** The code under test measures this time, so there is no event to wait for. */
    private static void outlast(Duration time) {
        long end = Time.now() + time.toNanos();
        while (Time.now() < end) {
            LockSupport.parkNanos(end - Time.now());
        }
    }

    /** The server has not read the request, so the transaction is still open there. */
    @Test
    public void refusedCommitIsNotInDoubtAndAborts() throws IOException {
        CompletableFuture<?> commit = start(() -> db.commit(tx -> tx.delete("t", "k")));
        peer.reply(peer.expect(Op.TRANSACTION), ok());
        peer.refuse(peer.expect(Op.TRANSACTION_EXTENDED), ServerException.UNKNOWN_OP);
        SeriatimException error = Peer.failure(ServerException.class, commit);
        assertSame(Outcome.NOT_COMMITTED, error.outcome());
        expectAction(StepCall.ABORT);
    }

    /** The first reply has one of two values, one entry, and nothing for the third part. */
    @Test
    public void queryAsksAgainForOnlyTheRest() throws IOException {
        Read<List<Optional<String>>> values = Read.getMany("t", List.of("a", "b"));
        Read<Page> page = Read.page(Range.of("t").limit(2));
        Read<Long> count = Read.count(Range.of("t"));
        CompletableFuture<ReadResults> read = start(() -> db.read(values, page, count));
        Encoder first = ok().varint(1).u8(1).text("1");
        first.text("x").varint(1).text("a").text("1");
        peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), first);

        Peer.Request second = peer.expect(Op.TRANSACTION_EXTENDED);
        Encoder rest = new Encoder().u64(7).u8(StepCall.QUERY).varint(3);
        rest.u8(Query.VALUES).text("t").varint(1).text("b");
        rest.u8(Query.ENTRIES).text("t").text("").text("").u8(0).u8(0).varint(1).u8(0).text("x");
        rest.u8(Query.SIZE).text("t").text("").text("").u8(0).u8(0).varint(0).u8(0).text("");
        assertArrayEquals(rest.toArray(), second.body());
        Encoder reply = ok().varint(1).u8(0);
        reply.text("y").varint(1).text("c").text("3");
        peer.reply(second, reply.text("").varint(9));

        assertEquals(List.of(Optional.of("1"), Optional.empty()), read.join().get(values));
        assertEquals("Page[[a=1, c=3], cursor=y]", read.join().get(page).toString());
        assertEquals(9, (long) read.join().get(count));
    }

    /** The server may stop after passing over keys that are deleted or expired. */
    @Test
    public void reverseScanGoesOnAfterAnEmptyPage() throws IOException {
        Range range = Range.of("t").reverse();
        CompletableFuture<List<String>> keys =
                start(() -> db.run(tx -> tx.keys(range).map(TableKey::text).toList()));
        // Each reply starts with the result of the limit mark.
        peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), ok().varint(0).text("x").varint(0));
        Peer.Request second = peer.expect(Op.TRANSACTION_EXTENDED);
        assertEndsWith(new Encoder().u8(1).text("x"), second);
        peer.reply(second, ok().varint(0).text("").varint(2).text("b").text("a"));
        assertEquals(List.of("b", "a"), keys.join());
    }

    /** Asking again would never end. */
    @Test
    public void queryWithoutProgressIsMalformed() throws IOException {
        CompletableFuture<?> page = start(() -> db.page(Range.of("t"), "x"));
        peer.reply(peer.expect(Op.TRANSACTION_EXTENDED), ok().text("x").varint(0));
        Peer.failure(MalformedReplyException.class, page);
    }

    /** It would leave the outcome unknown. */
    @Test
    public void commitIsNotSentAfterTheDeadline() throws IOException {
        Duration deadline = Duration.ofSeconds(1);
        TableFunction<?, RuntimeException> late =
                tx -> {
                    tx.put("t", "k", "v").get("t", "k");
                    outlast(deadline);
                    return null;
                };
        CompletableFuture<?> run =
                start(() -> db.run(TableOptions.defaults().withDeadline(deadline), late));
        peer.reply(peer.expect(Op.TRANSACTION), ok().u8(0));
        expectAction(StepCall.ABORT);
        assertEquals(
                Optional.of(RunLimit.DEADLINE),
                Peer.failure(UnavailableException.class, run).limit());
    }

    /** The server asks for a pause of an hour. */
    @Test
    public void pauseDoesNotOutlastTheDeadline() throws IOException {
        TableOptions options = TableOptions.defaults().withDeadline(Duration.ofMinutes(10));
        CompletableFuture<?> run = start(() -> db.run(options, tx -> tx.get("t", "k")));
        peer.reply(peer.expect(Op.TRANSACTION), retryable(LOST, 3_600_000));
        SeriatimException error = Peer.failure(UnavailableException.class, run);
        assertEquals(Optional.of(RunLimit.DEADLINE), error.limit());
        assertSame(LostException.class, error.getCause().getClass());
    }

    /** The second failure comes a whole timeout after the first. */
    @Test
    public void lastingUnavailabilityEndsAtTheClientsTimeout() throws IOException {
        Tables hasty = db.withTimeout(Duration.ofSeconds(1));
        CompletableFuture<?> run = start(() -> hasty.run(tx -> tx.get("t", "k")));
        peer.reply(peer.expect(Op.TRANSACTION), retryable(UNAVAILABLE, 1001));
        peer.reply(peer.expect(Op.TRANSACTION), retryable(UNAVAILABLE, 0));
        SeriatimException error = Peer.failure(UnavailableException.class, run);
        assertEquals(Optional.of(RunLimit.CLIENT_TIMEOUT), error.limit());
        assertTrue(
                error.getMessage(),
                error.getMessage().matches(".*2 attempts.*withTimeout.*the peer's reason"));
    }

    /** A further attempt would only take as long. */
    @Test
    public void functionThatOutlastsItsLifetimeRunsTwice() throws IOException {
        Duration lifetime = Duration.ofMillis(20);
        TableFunction<?, RuntimeException> slow =
                tx -> {
                    tx.get("t", "k");
                    outlast(lifetime);
                    return tx.put("t", "k", "v");
                };
        CompletableFuture<?> run =
                start(() -> db.run(TableOptions.defaults().withLifetime(lifetime), slow));
        for (int attempt = 0; attempt < 2; attempt++) {
            peer.reply(peer.expect(Op.TRANSACTION), ok().u8(0));
            peer.reply(peer.expect(Op.TRANSACTION), retryable(LOST, 0));
        }
        SeriatimException error = Peer.failure(LostException.class, run);
        assertEquals(Optional.of(RunLimit.TRANSACTION_TIMEOUT), error.limit());
        assertTrue(error.getMessage().contains("withLifetime"));
    }

    /** The caller still gets the function's own exception. */
    @Test
    public void wrappedErrorNamesTheLimitInItsCause() throws IOException {
        TableFunction<?, RuntimeException> wraps =
                tx -> {
                    try {
                        return tx.get("t", "k");
                    } catch (LostException e) {
                        throw new IllegalStateException(e);
                    }
                };
        CompletableFuture<?> run =
                start(() -> db.run(TableOptions.defaults().withAttempts(1), wraps));
        peer.reply(peer.expect(Op.TRANSACTION), retryable(LOST, 0));
        Throwable error = Peer.failure(IllegalStateException.class, run);
        assertEquals(Optional.of(RunLimit.ATTEMPTS), SeriatimException.within(error).limit());
    }

    /** It would keep other processes of the consumer waiting. */
    @Test
    public void interruptedConsumeIsAbortedOnItsReply() throws IOException {
        List<Commit> seen = new ArrayList<>();
        CompletableFuture<?> consumer = startConsumer(ConsumerOptions.defaults(), seen);
        Peer.Request consume = peer.expect(Op.FOLLOW_EXTENDED);
        caller.interrupt();
        Peer.failure(CancelledException.class, consumer);
        peer.reply(consume, batch());
        expectAction(StepCall.ABORT);
        assertEquals(List.of(), seen);
    }

    /** Neither an unknown outcome nor a rival process counts against its single attempt. */
    @Test
    public void consumerGoesOnAfterADoubtAndARival() throws IOException {
        TableOptions once = TableOptions.defaults().withAttempts(1);
        List<Commit> seen = new ArrayList<>();
        CompletableFuture<?> consumer =
                startConsumer(ConsumerOptions.defaults().withTransaction(once), seen);
        Encoder unknown = new Encoder().u8(7).u8(0).varint(0).text("forgotten");
        Encoder rival = retryable(2, 0).text("seriatim.consumers").text("c");
        rival.u8(0).u64(8).varint(1).text("");
        for (Encoder failure : List.of(unknown, rival, retryable(LOST, 0))) {
            peer.reply(peer.expect(Op.FOLLOW_EXTENDED), batch());
            peer.reply(expectAction(StepCall.COMMIT), failure);
        }
        assertEquals(
                Optional.of(RunLimit.ATTEMPTS),
                Peer.failure(LostException.class, consumer).limit());
        assertEquals(3, seen.size());
    }

    /** Closing the client is the way to stop a consumer from another thread. */
    @Test
    public void consumerReturnsWhenTheClientCloses() throws IOException {
        CompletableFuture<?> consumer = startConsumer(ConsumerOptions.defaults(), List.of());
        peer.expect(Op.FOLLOW_EXTENDED);
        assertFalse(consumer.isDone());
        db.close();
        consumer.join();
    }

    /** The server's wait has ended twice without a change. */
    @Test
    public void waitForChangeAsksUntilTheValueDiffers() throws IOException {
        CompletableFuture<Optional<String>> wait =
                start(() -> db.waitForChange("t", "k", Optional.of("old"), null));
        for (String value : List.of("old", "old", "new")) {
            byte[] bytes = value.getBytes(StandardCharsets.UTF_8);
            Encoder reply = new Encoder().text("").u8(0).text("").optional(bytes);
            peer.reply(peer.expect(Op.FOLLOW_EXTENDED), reply);
        }
        assertEquals(Optional.of("new"), wait.join());
    }
}
