package seriatim.tephra;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;

import org.junit.Rule;
import org.junit.Test;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicIntegerArray;
import java.util.stream.IntStream;

/** The {@link Bank} runs while the server is killed. The property {@code kills} sets how often. */
public final class KillsUnderLoadTest {
    private static final int KILLS = Integer.getInteger("kills", 3);
    private static final int WORKERS = 8;
    private static final int COMMITS_BETWEEN_KILLS = 50;

    @Rule public final Harness harness = new Harness(60 + 30L * KILLS);
    private final AtomicInteger kills = new AtomicInteger();
    private final AtomicIntegerArray commits = new AtomicIntegerArray(WORKERS);
    private final Queue<Bank.Outcome> interrupted = new ConcurrentLinkedQueue<>();

    /** Kills the server mid-load each time, then compares client, store and server. */
    @Test
    public void transfersStayAtomicAndDurable() throws Exception {
        Server server = Server.start(harness);
        var bank = new Bank(Clients.connect(server.tephraPort()));
        Workers workers = harness.own(new Workers(WORKERS, worker -> transfer(bank, worker)));
        awaitProgress(workers);
        while (kills.get() < KILLS) {
            server.kill();
            kills.incrementAndGet();
            server.launch();
            awaitProgress(workers);
        }
        workers.finish();
        bank.reconcile();

        // Tephra's protocol cannot tell a commit from an abort afterwards. Seriatim's own can.
        assertFalse("no kill interrupted a transfer", interrupted.isEmpty());
        for (Bank.Outcome outcome : interrupted) {
            var shown = server.query("tx", "show", outcome.transaction());
            String expected = outcome.committed() ? "committed" : "aborted";
            assertEquals(outcome.toString(), expected, shown.get("status").getAsString());
        }
        long committed = interrupted.stream().filter(Bank.Outcome::committed).count();
        System.out.printf(
                "%d kills: %s; of %d transfers that a kill interrupted, %d committed%n",
                kills.get(), bank.counts(), interrupted.size(), committed);
    }

    private void transfer(Bank bank, int worker) throws Exception {
        int killsBefore = kills.get();
        Bank.Outcome outcome = bank.transfer();
        if (kills.get() != killsBefore) {
            interrupted.add(outcome);
        }
        if (outcome.committed()) {
            commits.incrementAndGet(worker);
        }
    }

    /** Waits for every worker, so that no call uses up its retries over several kills. */
    private void awaitProgress(Workers workers) throws Exception {
        IntStream.range(0, WORKERS).forEach(worker -> commits.set(worker, 0));
        Harness.await(
                "commits of every worker",
                () -> {
                    workers.check();
                    return IntStream.range(0, WORKERS)
                            .allMatch(worker -> commits.get(worker) >= COMMITS_BETWEEN_KILLS);
                });
    }
}
