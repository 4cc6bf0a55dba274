package seriatim.peers;

import org.HdrHistogram.AtomicHistogram;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;

/** One closed-loop measurement. Its callers run on any thread. */
final class Round {
    private static final long LATENCY_MAX_NS = TimeUnit.SECONDS.toNanos(60);
    private static final long DRAIN_MAX_NS = TimeUnit.SECONDS.toNanos(30);

    private final AtomicHistogram latencies = new AtomicHistogram(LATENCY_MAX_NS, 3);
    private final CompletableFuture<Void> drained = new CompletableFuture<>();

    /** Starts at one for the thread that starts the callers, so that it is zero only at the end. */
    private final AtomicInteger callers = new AtomicInteger(1);

    private final long from;
    private final long until;
    private final int writes;
    private final long keys;

    /** A system's client. */
    interface Client {
        /** Opens the connections that are still missing, before the clock starts. */
        void connect(int connections, int depth) throws Exception;

        /** Starts callers, which repeat transactions until the round is over. */
        void start(int connections, int depth, Round round);

        /** Answers an input line that asks for something other than a round. */
        default String answer(String[] words) throws Exception {
            throw new IllegalArgumentException("unknown request " + words[0]);
        }
    }

    /** Answers one input line. */
    interface Requests {
        String answer(String[] words) throws Exception;
    }

    private Round(long warmUpNs, long measuredNs, int writes, long keys) {
        this.from = System.nanoTime() + warmUpNs;
        this.until = from + measuredNs;
        this.writes = writes;
        this.keys = keys;
    }

    /**
     * Runs a round for each input line, so that compiled code survives between rounds, and then
     * ends the process. A line holds connections, depth, warm-up in ns, duration in ns, keys per
     * transaction and keys to draw from. The reply has three lines: "from" and "until" at the two
     * ends of the measured window, and then commits, p50 in ns and p99 in ns. A line that starts
     * with a letter goes to {@link Client#answer}.
     */
    static void serve(Client client) {
        answerLines(words ->
                Character.isDigit(words[0].charAt(0)) ? run(client, words) : client.answer(words));
    }

    /** Prints the answer to each input line, and then ends the process. */
    static void answerLines(Requests requests) {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try {
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                System.out.println(requests.answer(line.split(" ")));
            }
        } catch (Exception | LinkageError error) {
            error.printStackTrace();
            // The client's threads would keep the process alive.
            System.exit(1);
        }
        System.exit(0);
    }

    private static String run(Client client, String[] words) throws Exception {
        long[] fields = Arrays.stream(words).mapToLong(Long::parseLong).toArray();
        int connections = (int) fields[0];
        int depth = (int) fields[1];
        client.connect(connections, depth);
        var round = new Round(fields[2], fields[3], (int) fields[4], fields[5]);
        client.start(connections, depth, round);
        printAt(round.from, "from");
        printAt(round.until, "until");
        return round.result();
    }

    private static void printAt(long time, String line) throws InterruptedException {
        TimeUnit.NANOSECONDS.sleep(time - System.nanoTime());
        System.out.println(line);
    }

    private String result() throws Exception {
        leave();
        drained.get(until - System.nanoTime() + DRAIN_MAX_NS, TimeUnit.NANOSECONDS);
        long p50 = latencies.getValueAtPercentile(50);
        long p99 = latencies.getValueAtPercentile(99);
        return latencies.getTotalCount() + " " + p50 + " " + p99;
    }

    /** Draws the keys of one transaction. */
    long[] drawKeys() {
        long[] drawn = new long[writes];
        Arrays.setAll(drawn, _ -> ThreadLocalRandom.current().nextLong(keys));
        return drawn;
    }

    /** Counts a transaction if it has committed. Returns whether to begin another. */
    boolean ended(long began, boolean committed) {
        long now = System.nanoTime();
        boolean continues = now - until < 0;
        if (committed && continues && now - from >= 0) {
            latencies.recordValue(Math.min(now - began, LATENCY_MAX_NS));
        }
        return continues;
    }

    void enter() {
        callers.incrementAndGet();
    }

    void leave() {
        if (callers.decrementAndGet() == 0) {
            drained.complete(null);
        }
    }

    void fail(Throwable error) {
        drained.completeExceptionally(error);
    }
}
