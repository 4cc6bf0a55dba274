package seriatim.peers;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionConflictException;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionManager;
import org.apache.tephra.TxConstants;
import org.apache.tephra.metrics.TxMetricsCollector;
import org.apache.tephra.persist.NoOpTransactionStateStorage;
import org.apache.tephra.snapshot.SnapshotCodecProvider;

import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Tephra's transaction manager in this process, without a log or metrics. Like Seriatim's side, the
 * load reads the clock once for each transaction, and records no latencies.
 */
public final class TephraEmbedded {
    private static final int TIMEOUT_S = 86_400;

    private final ExecutorService pool = Executors.newCachedThreadPool();

    /** Open transactions, the oldest first. Empty in runs with several threads. */
    private final Queue<Long> queue = new ArrayDeque<>();

    private final int writes;
    private final long keys;
    private TransactionManager manager;

    private TephraEmbedded(String[] arguments) {
        writes = Integer.parseInt(arguments[0]);
        keys = Long.parseLong(arguments[1]);
    }

    /** Takes the keys of a transaction, and the number of keys to draw from. */
    public static void main(String[] arguments) {
        Round.answerLines(new TephraEmbedded(arguments)::answer);
    }

    private String answer(String[] words) throws Exception {
        long[] numbers = Arrays.stream(words).skip(1).mapToLong(Long::parseLong).toArray();
        return switch (words[0]) {
            case "prepare" -> prepare(numbers[0], numbers[1], numbers[2]);
            case "run" -> run((int) numbers[0], numbers[1]);
            default -> throw new IllegalArgumentException("unknown request " + words[0]);
        };
    }

    /** Starts a new manager for a scenario, and returns the number of its open transactions. */
    private String prepare(long idleLong, long queued, long behindOld)
            throws TransactionFailureException {
        if (manager != null) {
            manager.stopAndWait();
        }
        var settings = new Configuration(false);
        settings.setInt(TxConstants.Manager.CFG_TX_TIMEOUT, TIMEOUT_S);
        var storage = new NoOpTransactionStateStorage(new SnapshotCodecProvider(settings));
        manager = new TransactionManager(settings, storage, new TxMetricsCollector());
        manager.startAndWait();
        for (long count = 0; count < idleLong; count++) {
            manager.startLong();
        }
        if (behindOld > 0) {
            manager.startShort();
        }
        queue.clear();
        while (queue.size() < queued) {
            queue.add(manager.startShort().getTransactionId());
        }
        // The rate is steady only after one pass through the queue.
        for (long count = 0; count < behindOld + queued; count++) {
            transact();
        }
        return Integer.toString(manager.getExcludedListSize());
    }

    /** Returns the commits, and the nanoseconds that they took. */
    private String run(int threads, long lengthNs) throws Exception {
        long started = System.nanoTime();
        Callable<Long> caller = () -> repeatUntil(started + lengthNs);
        long commits = 0;
        for (Future<Long> share : pool.invokeAll(Collections.nCopies(threads, caller))) {
            commits += share.get();
        }
        return commits + " " + (System.nanoTime() - started);
    }

    private long repeatUntil(long end) throws TransactionFailureException {
        long commits = 0;
        do {
            commits += transact() ? 1 : 0;
        } while (System.nanoTime() - end < 0);
        return commits;
    }

    private boolean transact() throws TransactionFailureException {
        long id = manager.startShort().getTransactionId();
        if (!queue.isEmpty()) {
            queue.add(id);
            id = queue.remove();
        }
        List<byte[]> changes = new ArrayList<>(writes);
        while (changes.size() < writes) {
            long key = ThreadLocalRandom.current().nextLong(keys);
            changes.add(ByteBuffer.allocate(Long.BYTES).putLong(key).array());
        }
        try {
            manager.canCommit(id, changes);
            manager.commit(id, id);
            return true;
        } catch (TransactionConflictException _) {
            manager.invalidate(id);
            return false;
        }
    }
}
