package seriatim.peers;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionSystemClient;

import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** Transactions that stay open beside the load. */
final class TephraPreload {
    private static final int OLD_TIMEOUT_S = 3600;

    /** Concurrent starts share the syncs of the server's log. */
    private static final int THREADS = 16;

    private final TransactionSystemClient client;
    private Transaction old;

    TephraPreload(TransactionSystemClient client) {
        this.client = client;
    }

    /**
     * Serves "start-long COUNT", "start-old", "commit-old" and "count". The reply to each holds the
     * numbers of open and of invalid transactions that a new transaction then sees.
     */
    String answer(String[] words) throws Exception {
        switch (words[0]) {
            case "start-long" -> startLong(Integer.parseInt(words[1]));
            case "start-old" -> old = client.startShort(OLD_TIMEOUT_S);
            case "commit-old" -> client.commitOrThrow(old);
            case "count" -> {}
            default -> throw new IllegalArgumentException("unknown request " + words[0]);
        }
        return count();
    }

    private void startLong(int count) throws Exception {
        // Only the ID is kept, because each transaction lists all earlier ones.
        Callable<Long> start = () -> client.startLong().getTransactionId();
        ExecutorService threads = Executors.newFixedThreadPool(THREADS);
        List<Future<Long>> started = threads.invokeAll(Collections.nCopies(count, start));
        threads.shutdown();
        for (Future<Long> id : started) {
            id.get();
        }
    }

    private String count() throws TransactionFailureException {
        Transaction probe = client.startShort();
        client.commitOrThrow(probe);
        return probe.getInProgress().length + " " + probe.getInvalids().length;
    }
}
