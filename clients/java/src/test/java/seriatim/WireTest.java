package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.Test;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;

/** The examples of formats/wire/PROTOCOL.md, and the framing. */
public final class WireTest {
    private static final long POINTER = Checkout.decoder(Checkout.body("abort")).u64();

    private static long number(String pattern) {
        return Long.parseUnsignedLong(Checkout.inProtocol(pattern), 16);
    }

    /** Every branch of the hash. */
    @Test
    public void hashesAsTheReferenceDoes() {
        List<String> lines =
                Checkout.read("clients/python/tests/xxh3.txt")
                        .lines()
                        .filter(line -> !line.startsWith("#"))
                        .toList();
        assertTrue(lines.size() > 70);
        for (String line : lines) {
            byte[] input = new byte[Integer.parseInt(line.split(" ")[0])];
            for (int i = 0; i < input.length; i++) {
                input[i] = (byte) (131 * i + 7 * (i >> 8) + 17);
            }
            assertEquals(line, Long.parseUnsignedLong(line.split(" ")[1], 16), Xxh3.hash(input));
        }
        assertEquals(number("single byte `a` is\\s+`(\\w+)`"), ChangeSet.id("a"));
        assertEquals(number("empty input is\\s+`(\\w+)`"), ChangeSet.id(""));
        assertEquals(
                number("for the key `a` it is\\s+`(\\w+)`"), ChangeSet.addsId(ChangeSet.id("a")));
    }

    /** The page's example, as a full snapshot. */
    @Test
    public void digestsAsThePageSays() {
        long digest = number("has the digest\\s+`(\\w+)`");
        Encoder content = new Encoder().u8(2).u64(1).varint(1).u8(7).varint(2000).varint(14);
        content.varint(1 << 2 | 1).u8(998 - 768).u8(0);
        content.varint(2).varint(6 << 2 | 1).u8(5).u8(0);
        byte[] bytes = content.varint(1).varint(10).varint(10).u64(digest).toArray();
        View view = View.read(Checkout.decoder(bytes), null, null);
        assertEquals(digest, view.digest());
        for (long version : new long[] {4, 9, 20, 997, 1000}) {
            assertTrue(view.isVisible(version));
        }
        for (long version : new long[] {5, 10, 19, 998, 1001, -1}) {
            assertFalse(view.isVisible(version));
        }
        bytes[bytes.length - 1]++;
        assertNull(View.read(Checkout.decoder(bytes), null, null));
    }

    /** It would miss the grace period after a failover. */
    @Test
    public void patientClientAsksForNoLastingSession() {
        ClientOptions options = ClientOptions.defaults().withReplyTimeout(Duration.ofSeconds(6));
        assertArrayEquals(
                Checkout.frame("hello"),
                Welcome.hello(0x0123456789abcdefL, null, options.withLabel("bank")));
    }

    /** Both directions. The page's Hello ends before the wishes. */
    @Test
    public void helloIsAsOnThePage() {
        byte[] body = new Encoder().bytes(Checkout.body("hello")).u8(4).toArray();
        assertArrayEquals(
                Peer.frame(Op.HELLO.code(), 0, 1, body),
                Welcome.hello(
                        0x0123456789abcdefL, null, ClientOptions.defaults().withLabel("bank")));
        Welcome welcome = new Welcome(Checkout.decoder(Checkout.body("hello reply")));
        assertEquals(1024, welcome.beginLimit());
        assertEquals(60 * Time.SECOND, welcome.snapshotAge());
        assertFalse(welcome.hasSequencerFeatures());
    }

    /** One transaction after another, through the public API. */
    @Test(timeout = 30_000)
    public void transactionsAreAsOnThePage() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Snapshot> base = peer.client().snapshotAsync();
            Encoder full = new Encoder().u8(2).u64(77).varint(41).u8(0).varint(POINTER - 1 << 1);
            peer.reply(peer.expect(Op.SNAPSHOT), full.u8(0).u8(0));
            base.join();
            CompletableFuture<Transaction> begin = peer.client().beginAsync();
            answer(peer, Op.BEGIN, "begin", "begin reply, difference");
            Transaction tx = begin.join();
            assertEquals(POINTER, tx.writePointer());
            assertEquals(1, tx.snapshot().csn());

            CompletableFuture<Long> commit = tx.write("a").write("").commitAsync();
            answer(peer, Op.COMMIT, "commit of a and the empty key", "commit reply, conflict");
            assertEquals(Optional.of("a"), Peer.failure(ConflictException.class, commit).key());

            CompletableFuture<Status> abort = tx.abortAfterRollbackAsync();
            answer(peer, Op.ABORT, "abort", "abort reply, aborted");
            assertEquals(Status.State.ABORTED, abort.join().state());
        }
    }

    /** The requests for cleaning. */
    @Test(timeout = 30_000)
    public void storesAreAsOnThePage() throws IOException {
        try (Peer peer = new Peer()) {
            CompletableFuture<Boolean> isNew = peer.client().registerStoreAsync("purses");
            answer(peer, Op.REGISTER_STORE, "register store", "register store reply, new");
            assertTrue(isNew.join());

            CompletableFuture<CleanBound> bound = peer.client().cleanBoundAsync();
            answer(peer, Op.CLEAN_BOUND, "clean bound", "clean bound reply");
            assertEquals(POINTER - 1, bound.join().visibility());

            CompletableFuture<?> cleaned = peer.client().storeCleanedAsync("purses", POINTER);
            answer(peer, Op.STORE_CLEANED, "store cleaned", "store cleaned reply, refused");
            Peer.failure(StoreRefusedException.class, cleaned);
        }
        assertEquals(
                "UnknownOp: op 14 is not known",
                ServerException.read(Checkout.decoder(Checkout.body("error"))).getMessage());
    }

    /** Expects one example of the page, and replies with another. */
    private static void answer(Peer peer, Op op, String request, String reply) throws IOException {
        Peer.Request received = peer.expect(op);
        assertArrayEquals(Checkout.body(request), received.body());
        peer.reply(received, Checkout.body(reply));
    }

    /** With a body larger than the buffer. */
    @Test
    public void joinsFramesThatArriveByteByByte() {
        byte[] large = new byte[200_000];
        new Random(1).nextBytes(large);
        byte[] stream =
                new Encoder()
                        .bytes(Peer.frame(0x8D, 1, 9, large))
                        .bytes(Peer.frame(0x8D, 0, 9, new byte[] {7}))
                        .toArray();
        Frames frames = new Frames();
        for (byte each : stream) {
            assertNull(frames.next());
            frames.space().put(each);
        }
        Decoder body = frames.next().bodyFor(Op.PING);
        assertArrayEquals(large, body.bytes(large.length));
        assertEquals(7, body.u8());
        assertEquals(0, body.remaining());
    }

    /** Before any allocation. */
    @Test
    public void refusesBrokenFraming() {
        byte[] interleaved =
                new Encoder()
                        .bytes(Peer.frame(0x8D, 1, 9, new byte[1]))
                        .bytes(Peer.frame(0x8D, 0, 8, new byte[1]))
                        .toArray();
        for (byte[] stream :
                List.of(
                        Checkout.unhex("ffffffff8d0000000100000000000000"),
                        Checkout.unhex("010000018d0000000100000000000000"),
                        Peer.frame(0x8D, 4, 1, new byte[0]),
                        "HTTP/1.1 400 Bad Request".getBytes(StandardCharsets.US_ASCII),
                        interleaved)) {
            Frames frames = new Frames();
            frames.space().put(stream);
            assertThrows(MalformedReplyException.class, frames::next);
        }
    }

    /** All 64 bits, and no more. */
    @Test
    public void numbersAreUnsigned() {
        assertEquals(-1, Checkout.decoder(new Encoder().varint(-1).toArray()).varint());
        assertThrows(
                MalformedReplyException.class,
                Checkout.decoder(Checkout.unhex("ffffffffffffffffff02"))::varint);
        assertThrows(
                MalformedReplyException.class,
                Checkout.decoder(new Encoder().varint(-1).toArray())::text);
    }

    /** No other exception, whatever the bytes. */
    @Test
    public void randomBodiesGiveOnlyTypedErrors() {
        List<Consumer<Decoder>> readers =
                List.of(
                        in -> View.read(in, null, null),
                        in -> PointerSet.EMPTY.changed(in, 3),
                        in -> Batch.readAll(in, new PartialLeases()),
                        ServerState::new,
                        Status::read,
                        ServerException::read,
                        Refusals::ofBegin,
                        in -> Refusals.ofOutcome(in.u8() % 14, in, 0, _ -> null));
        Random random = new Random(2);
        int refused = 0;
        for (int round = 0; round < 4000; round++) {
            byte[] bytes = new byte[random.nextInt(60)];
            for (int i = 0; i < bytes.length; i++) {
                bytes[i] = (byte) (random.nextInt(3) == 0 ? random.nextInt() : random.nextInt(3));
            }
            try {
                readers.get(round % readers.size()).accept(Checkout.decoder(bytes));
            } catch (MalformedReplyException _) {
                refused++;
            }
        }
        assertTrue(refused > 1000);
    }

    /**
     * Against a plain map, with pointers that have the highest bit set. Earlier sets must not
     * change.
     */
    @Test
    public void pointerSetsArePersistent() {
        Random random = new Random(3);
        long near = -1L >>> 9;
        List<PointerSet> sets = new ArrayList<>(List.of(PointerSet.EMPTY));
        List<Map<Long, Integer>> models = new ArrayList<>(List.of(Map.of()));
        for (int round = 0; round < 400; round++) {
            long offset = random.nextInt(64) - 32;
            int index = random.nextInt(3) == 0 ? -1 : random.nextInt(4) * 85;
            long head = (offset << 1 ^ offset >> 63) + 1 << 2;
            Encoder delta =
                    index < 0
                            ? new Encoder().varint(head)
                            : new Encoder().varint(head | 1).u8(index);
            sets.add(sets.get(round).changed(Checkout.decoder(delta.u8(0).toArray()), near));
            models.add(new HashMap<>(models.get(round)));
            models.get(round + 1).put(near + offset, index);
        }
        for (int round = 0; round < sets.size(); round++) {
            for (long chunk = near - 33; chunk < near + 33; chunk++) {
                for (int index = 0; index < 256; index += 85) {
                    assertEquals(
                            models.get(round).getOrDefault(chunk, -1) == index,
                            sets.get(round).contains(chunk << 8 | index));
                }
            }
        }
    }
}
