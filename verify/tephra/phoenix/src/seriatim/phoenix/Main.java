package seriatim.phoenix;

import java.io.PrintStream;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Runs the scenarios on one cluster, and prints a line for each. */
public final class Main {
    private static final PrintStream RESULTS = System.out;

    private Cluster cluster;
    private Manager manager;

    private Main() {}

    /** Takes the arguments of run.sh. */
    public static void main(String[] arguments) {
        // Hadoop prints to standard output too.
        System.setOut(System.err);
        List<String> names = new ArrayList<>(Arrays.asList(arguments));
        boolean control = names.remove("--control");
        boolean passed = new Main().run(control, names);
        // An orderly shutdown of HBase is slow, and nothing needs its data.
        Runtime.getRuntime().halt(passed ? 0 : 1);
    }

    private boolean run(boolean control, List<String> names) {
        Map<String, Step> scenarios = new LinkedHashMap<>();
        scenarios.put("conflict", () -> Transactions.conflict(cluster));
        scenarios.put("two-tables", () -> Transactions.twoTables(cluster));
        scenarios.put("checkpoints", () -> Transactions.checkpoints(cluster));
        if (!control) {
            // Before the indexes: CREATE INDEX leaves transactions open, which keep old versions.
            scenarios.put("flush-keeps-visible", () -> Compaction.keepsVisible(cluster, manager));
        }
        scenarios.put("index-open-writer", () -> Indexes.openWriter(cluster));
        scenarios.put("index-busy-writers", () -> Indexes.busyWriters(cluster));
        scenarios.put("restart", () -> Restart.afterKill(cluster, manager));
        scenarios.put("flush-drops-invalid", () -> Compaction.flush(cluster, manager));
        scenarios.put("compaction-drops-invalid", () -> Compaction.major(cluster, manager));
        if (!control) {
            // Last, because they stop the manager of the other scenarios.
            scenarios.put("migration", () -> Migration.fromTephra(cluster, manager));
            scenarios.put("migration-back", () -> Migration.toTephra(cluster, manager));
        }
        if (!scenarios.keySet().containsAll(names)) {
            RESULTS.println("unknown scenario: choose from " + scenarios.keySet());
            return false;
        }
        if (!names.isEmpty()) {
            scenarios.keySet().retainAll(names);
        }

        if (!report("start", () -> start(control))) {
            return false;
        }
        boolean passed = true;
        for (Map.Entry<String, Step> scenario : scenarios.entrySet()) {
            passed &= report(scenario.getKey(), scenario.getValue());
        }
        return passed;
    }

    private void start(boolean control) throws Exception {
        cluster = new Cluster();
        manager = control ? new Tephra(cluster, Cluster.SNAPSHOTS) : new Seriatim(cluster, "data");
        manager.start();
        // The first connection creates Phoenix's system tables.
        cluster.session("one").close();
    }

    private static boolean report(String name, Step step) {
        long start = System.nanoTime();
        Throwable failure = null;
        try {
            step.run();
        } catch (Throwable thrown) {
            thrown.printStackTrace();
            failure = thrown;
        }
        String line = String.format("%-26s %5.1f s", name, (System.nanoTime() - start) / 1e9);
        RESULTS.println(
                failure == null
                        ? "ok    " + line
                        : "FAIL  " + line + "  " + failure.toString().split("\n")[0]);
        return failure == null;
    }
}
