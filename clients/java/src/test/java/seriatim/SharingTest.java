package seriatim;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;

import org.junit.Rule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Commits that share a frame. */
public final class SharingTest {
    private static final int OVERLOADED = 7;

    @Rule public final Timeout timeout = Timeout.seconds(60);

    /** The commit of a transaction that has written the change IDs from 0 up to a count. */
    private static Decision commitOf(Peer peer, long pointer, int writes) {
        ChangeSet changes = new ChangeSet();
        for (int id = 0; id < writes; id++) {
            changes.declare(ChangeSet.Kind.WRITE, id, "key " + pointer);
        }
        Decision commit = new Decision(peer.client().engine(), Time.FOREVER, pointer, null);
        commit.seal(changes, 0, false);
        return commit;
    }

    /** The engine's lock holds the I/O thread back, so that it finds all commits waiting. */
    private static List<CompletableFuture<Long>> startTogether(Peer peer, Decision... commits) {
        List<CompletableFuture<Long>> results = new ArrayList<>();
        Runnable startAll =
                () -> {
                    for (Decision commit : commits) {
                        results.add(Operation.of(commit).start());
                    }
                };
        peer.client().engine().locked(startAll);
        return results;
    }

    /** Starts the commits of the transactions from 1 to a count, with one write each. */
    private static List<CompletableFuture<Long>> startTogether(Peer peer, int count) {
        Decision[] commits = new Decision[count];
        for (int i = 0; i < count; i++) {
            commits[i] = commitOf(peer, i + 1, 1);
        }
        return startTogether(peer, commits);
    }

    private static Peer.Request expectCommits(Peer peer, long... pointers) throws IOException {
        Encoder items = new Encoder();
        for (long pointer : pointers) {
            items.u64(pointer).u8(0).varint(1).u64(0);
        }
        Peer.Request request = peer.expect(Op.COMMIT);
        assertArrayEquals(items.toArray(), request.body());
        return request;
    }

    /** Each commit number is a difference from the previous one in its frame. */
    @Test
    public void commitsShareOneFrameAndGetTheirOwnOutcomes() throws IOException {
        try (Peer peer = new Peer()) {
            List<CompletableFuture<Long>> results = startTogether(peer, 4);
            Encoder outcomes = new Encoder().u8(0).varint(2 * 20);
            outcomes.u8(1).u64(2).u64(0).varint(9).u64(0).text(""); // a conflict
            outcomes.u8(OVERLOADED).u8(3);
            outcomes.u8(0).varint(2);
            peer.reply(expectCommits(peer, 1, 2, 3, 4), outcomes);
            peer.reply(expectCommits(peer, 3), new Encoder().u8(0).varint(2 * 30));
            assertEquals(20, (long) results.get(0).join());
            Peer.failure(ConflictException.class, results.get(1));
            assertEquals(30, (long) results.get(2).join());
            assertEquals(21, (long) results.get(3).join());
        }
    }

    /** The server has decided both transactions, with different outcomes. */
    @Test
    public void eachCommitOfLostFrameIsRepeatedAlone() throws IOException {
        try (Peer peer = new Peer()) {
            List<CompletableFuture<Long>> results = startTogether(peer, 2);
            expectCommits(peer, 1, 2);
            peer.disconnect();
            peer.accept();
            Encoder committed = new Encoder().u8(4).u64(1).u8(2).varint(7);
            Encoder aborted = new Encoder().u8(4).u64(2).u8(4);
            peer.reply(expectCommits(peer, 1), committed);
            peer.reply(expectCommits(peer, 2), aborted);
            assertEquals(7, (long) results.get(0).join());
            Peer.failure(NotInProgressException.class, results.get(1));
        }
    }

    /** Even an outcome that could be read does not count. */
    @Test
    public void malformedReplyLeavesAllItsCommitsInDoubt() throws IOException {
        // One outcome too few, and one too many.
        for (byte[] reply : List.of(new byte[] {0, 2}, new byte[] {0, 2, 0, 2, 0, 2})) {
            try (Peer peer = new Peer()) {
                List<CompletableFuture<Long>> results = startTogether(peer, 2);
                peer.reply(expectCommits(peer, 1, 2), reply);
                results.forEach(result -> Peer.failure(UnknownOutcomeException.class, result));
            }
        }
    }

    /** The reply still has an outcome for the caller that has left. */
    @Test
    public void cancelledCommitLeavesItsFrameToTheOthers() throws IOException {
        try (Peer peer = new Peer()) {
            Decision cancelled = commitOf(peer, 1, 1);
            CompletableFuture<Long> stays =
                    startTogether(peer, cancelled, commitOf(peer, 2, 1)).get(1);
            Peer.Request request = expectCommits(peer, 1, 2);
            cancelled.cancel();
            peer.reply(request, new byte[] {0, 10, 0, 2});
            assertEquals(6, (long) stays.join());
            assertEquals(Outcome.UNKNOWN, cancelled.outcome());
        }
    }

    /** The small commits on either side of it still share a frame. */
    @Test
    public void largeCommitGoesAlone() throws IOException {
        try (Peer peer = new Peer()) {
            startTogether(peer, commitOf(peer, 1, 1), commitOf(peer, 2, 512), commitOf(peer, 3, 1));
            expectCommits(peer, 1, 3);
            assertEquals(8 + 1 + 2 + 8 * 512, peer.expect(Op.COMMIT).body().length);
        }
    }
}
