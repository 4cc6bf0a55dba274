package seriatim.phoenix;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Scenarios of CREATE INDEX beside writers.
 *
 * <p>Phoenix first commits a fence, which conflicts with every transaction that the manager lists
 * as in progress. Such a writer then repeats its writes with the index. The rows of a writer that
 * is missing from the list would never reach the index.
 */
final class Indexes {
    private Indexes() {}

    /** The writer began after the last commit, so its pointer is above the fence's read pointer. */
    static void openWriter(Cluster cluster) throws Exception {
        try (Session builder = cluster.session("one");
                Session writer = cluster.session("two")) {
            builder.create("QUIET");
            builder.write("QUIET", "a", "old");
            builder.write("QUIET", "b", "old");
            builder.commit();

            writer.write("QUIET", "b", "new");
            writer.write("QUIET", "c", "new");
            builder.execute("CREATE INDEX QUIET_V ON QUIET (V)");
            builder.commit();
            writer.commit();
            expectIndexed(builder, "QUIET", Arrays.asList("a=old", "b=new", "c=new"));
        }
    }

    /** Two sessions commit before, during and after the build, and a third is open throughout. */
    static void busyWriters(Cluster cluster) throws Exception {
        // Phoenix repeats a transaction only if the index is news to its application's cache.
        try (Session builder = cluster.session("one");
                Session open = cluster.session("three")) {
            builder.create("BUSY");
            AtomicBoolean done = new AtomicBoolean();
            Semaphore commits = new Semaphore(0);
            List<FutureTask<List<String>>> writers = new ArrayList<>();
            for (String name : Arrays.asList("x", "y")) {
                FutureTask<List<String>> writer =
                        new FutureTask<>(() -> insert(cluster, name, commits, done));
                new Thread(writer, "writer-" + name).start();
                writers.add(writer);
            }
            List<String> rows = new ArrayList<>(Arrays.asList("open=early"));
            try {
                awaitCommits(commits);
                open.write("BUSY", "open", "early");
                builder.execute("CREATE INDEX BUSY_V ON BUSY (V)");
                builder.commit();
                open.commit();
                awaitCommits(commits);
            } finally {
                done.set(true);
                for (FutureTask<List<String>> writer : writers) {
                    rows.addAll(writer.get());
                }
            }
            expectIndexed(builder, "BUSY", rows);
        }
    }

    private static void awaitCommits(Semaphore commits) throws InterruptedException {
        commits.drainPermits();
        assertTrue("the writers have stalled", commits.tryAcquire(50, 60, TimeUnit.SECONDS));
    }

    /** Commits one new row after another, and returns those that were acknowledged. */
    private static List<String> insert(
            Cluster cluster, String name, Semaphore commits, AtomicBoolean done)
            throws SQLException {
        List<String> rows = new ArrayList<>();
        try (Session session = cluster.session("two")) {
            for (int row = 0; !done.get(); row++) {
                session.write("BUSY", name + row, "v" + row);
                // Phoenix reports the fence as a conflict if the other writer saw the index first.
                if (session.tryCommit()) {
                    rows.add(name + row + "=v" + row);
                    commits.release();
                }
            }
        }
        return rows;
    }

    /** Asserts that the table and its index each hold exactly these rows. */
    private static void expectIndexed(Session session, String table, List<String> rows)
            throws SQLException {
        String byTable = "SELECT /*+ NO_INDEX */ K, V FROM " + table;
        String byIndex = "SELECT K, V FROM " + table + " ORDER BY V";
        String plan = session.query("EXPLAIN " + byIndex).toString();
        assertTrue("the index is not used: " + plan, plan.contains(table + "_V"));
        assertEquals("the table", sorted(rows), sorted(session.query(byTable)));
        assertEquals("the index", sorted(rows), sorted(session.query(byIndex)));
        session.commit();
    }

    private static List<String> sorted(List<String> rows) {
        List<String> copy = new ArrayList<>(rows);
        Collections.sort(copy);
        return copy;
    }
}
