package seriatim.phoenix;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertTrue;

import java.util.Arrays;

/** The scenario of a manager that is killed while HBase and its clients keep running. */
final class Restart {
    private Restart() {}

    /**
     * Commits and conflicts stay, uncommitted rows stay hidden, and a new table is visible at once.
     */
    static void afterKill(Cluster cluster, Manager manager) throws Exception {
        // New applications, because each stale connection in a pool delays the first call.
        try (Session writer = cluster.session("restart-one");
                Session reader = cluster.session("restart-two");
                Session open = cluster.session("restart-two");
                Session loser = cluster.session("restart-two")) {
            writer.create("BEFORE_KILL");
            open.write("BEFORE_KILL", "b", "open");
            loser.write("BEFORE_KILL", "a", "loser");
            writer.write("BEFORE_KILL", "a", "committed");
            writer.commit();

            manager.kill();
            manager.start();

            // Phoenix dates tables by the write pointer, so it must not run ahead of the clock.
            writer.expect("BEFORE_KILL", "a=committed");
            long ahead = writer.writePointer() / 1_000_000 - System.currentTimeMillis();
            assertTrue("the write pointer is " + ahead + " ms ahead of the clock", ahead <= 0);
            writer.create("AFTER_KILL");
            writer.write("AFTER_KILL", "a", "new");
            writer.commit();
            reader.expectCommitted("AFTER_KILL", "a=new");

            reader.expectCommitted("BEFORE_KILL", "a=committed");
            assertEquals(
                    Arrays.asList("a=committed", "a=loser", "b=open"),
                    cluster.versions("BEFORE_KILL"));
            assertFalse("the conflict was forgotten", loser.tryCommit());
            open.commit();
            reader.expectCommitted("BEFORE_KILL", "a=committed", "b=open");
        }
    }
}
