package seriatim.phoenix;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import java.util.Arrays;

/** The scenario of a manager that is killed while HBase and its clients keep running. */
final class Restart {
    private Restart() {}

    /** Commits stay, uncommitted rows stay hidden, and a new table is visible at once. */
    static void afterKill(Cluster cluster, Manager manager) throws Exception {
        // Applications of their own: each stale connection in a pool would delay the first call.
        try (Session writer = cluster.session("restart-writer");
                Session open = cluster.session("restart-reader")) {
            writer.create("BEFORE_KILL");
            open.write("BEFORE_KILL", "open", "1");
            writer.write("BEFORE_KILL", "committed", "1");
            writer.commit();

            manager.kill();
            manager.start();

            // Phoenix dates tables by the write pointer, so it must not run ahead of the clock.
            writer.expect("BEFORE_KILL", "committed=1");
            long ahead = writer.writePointer() / 1_000_000 - System.currentTimeMillis();
            assertTrue("the write pointer is " + ahead + " ms ahead of the clock", ahead <= 0);
            writer.create("AFTER_KILL");
            writer.write("AFTER_KILL", "a", "1");
            writer.commit();
            try (Session reader = cluster.session("restart-reader")) {
                reader.expectCommitted("AFTER_KILL", "a=1");
                reader.expectCommitted("BEFORE_KILL", "committed=1");
            }
            assertEquals(Arrays.asList("committed=1", "open=1"), cluster.versions("BEFORE_KILL"));

            // Either outcome is correct, if the rows agree with the answer.
            boolean committed = true;
            try {
                open.commit();
            } catch (java.sql.SQLException refused) {
                committed = false;
            }
            if (committed) {
                writer.expectCommitted("BEFORE_KILL", "committed=1", "open=1");
            } else {
                writer.expectCommitted("BEFORE_KILL", "committed=1");
            }
            System.err.println("OPEN COMMITTED " + committed);
        }
    }
}
