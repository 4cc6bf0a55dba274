package seriatim.phoenix;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertTrue;

import java.sql.SQLException;
import java.util.Arrays;

/** Scenarios of ordinary transactions: conflicts, atomicity and checkpoints. */
final class Transactions {
    private Transactions() {}

    /** Of two sessions that update one row, the second to commit is refused and rolled back. */
    static void conflict(Cluster cluster) throws Exception {
        try (Session first = cluster.session("one");
                Session second = cluster.session("two")) {
            first.create("SEATS");
            first.write("SEATS", "a", "free");
            first.commit();

            first.write("SEATS", "a", "first");
            second.write("SEATS", "a", "second");
            second.write("SEATS", "b", "second");
            first.commit();
            assertFalse("both sessions have committed", second.tryCommit());
            second.expectCommitted("SEATS", "a=first");
            assertEquals(Arrays.asList("a=first", "a=free"), cluster.versions("SEATS"));

            // Different rows do not conflict.
            first.write("SEATS", "a", "again");
            second.write("SEATS", "b", "again");
            first.commit();
            second.commit();
            first.expectCommitted("SEATS", "a=again", "b=again");
        }
    }

    /** A commit shows in two tables at once, to later transactions only. A rollback in neither. */
    static void twoTables(Cluster cluster) throws Exception {
        try (Session writer = cluster.session("one");
                Session reader = cluster.session("two")) {
            writer.create("DEBITS");
            writer.create("CREDITS");
            writer.write("DEBITS", "a", "10");
            writer.write("CREDITS", "a", "10");
            reader.expect("DEBITS");
            writer.commit();
            reader.expect("CREDITS");
            reader.commit();

            writer.write("DEBITS", "a", "20");
            writer.write("CREDITS", "b", "20");
            writer.rollback();
            for (String table : Arrays.asList("DEBITS", "CREDITS")) {
                reader.expectCommitted(table, "a=10");
                assertEquals(Arrays.asList("a=10"), cluster.versions(table));
            }
        }
    }

    /**
     * Statements that read the table they write take checkpoints, which end with the transaction.
     */
    static void checkpoints(Cluster cluster) throws Exception {
        try (Session writer = cluster.session("one");
                Session reader = cluster.session("two")) {
            writer.create("COPIES");
            copyAndDelete(writer, reader);
            writer.rollback();
            reader.expectCommitted("COPIES");
            assertEquals(Arrays.asList(), cluster.versions("COPIES"));

            copyAndDelete(writer, reader);
            writer.commit();
            reader.expectCommitted("COPIES", "a=1", "axy=1", "ay=1");
        }
    }

    private static void copyAndDelete(Session writer, Session reader) throws SQLException {
        writer.write("COPIES", "a", "1");
        long first = writer.writePointer();
        assertEquals(1, writer.execute("UPSERT INTO COPIES SELECT K || 'x', V FROM COPIES"));
        assertEquals(2, writer.execute("UPSERT INTO COPIES SELECT K || 'y', V FROM COPIES"));
        assertEquals(
                1,
                writer.execute(
                        "DELETE FROM COPIES WHERE K || 'y' IN (SELECT K FROM COPIES) AND K > 'a'"));
        writer.expect("COPIES", "a=1", "axy=1", "ay=1");
        assertTrue("Phoenix took no checkpoint", writer.writePointer() > first);
        // This commit moves the read pointer past the checkpoints, so only the list of transactions
        // in progress hides them.
        reader.expectCommitted("COPIES");
        reader.expectCommitted("COPIES");
    }
}
