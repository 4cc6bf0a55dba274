package seriatim.phoenix;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.coprocessor.TransactionStateCache;
import org.apache.tephra.coprocessor.TransactionStateCacheSupplier;
import org.apache.tephra.hbase.coprocessor.TransactionProcessor;
import org.apache.tephra.persist.TransactionVisibilityState;
import org.apache.tephra.util.TxUtils;

import java.sql.SQLException;
import java.util.Arrays;
import java.util.List;

/** Scenarios of the snapshot file, from which a region server learns which versions to drop. */
final class Compaction {
    private static final List<String> ALL =
            Arrays.asList("a=invalid", "a=committed", "b=invalid", "c=open");

    private Compaction() {}

    /** A flush drops invalid versions. Committed ones and those of an open writer stay. */
    static void flush(Cluster cluster, Manager manager) throws Exception {
        try (Session writer = cluster.session("one");
                Session invalid = cluster.session("two")) {
            fill("FLUSHED", writer, invalid);
            Manager.invalidate(invalid);
            assertEquals(ALL, cluster.versions("FLUSHED"));

            loadSnapshot(manager);
            cluster.flushAndCompact("FLUSHED");
            expectClean(cluster, "FLUSHED", writer);
        }
    }

    /** A major compaction does the same for versions that were flushed while they were valid. */
    static void major(Cluster cluster, Manager manager) throws Exception {
        try (Session writer = cluster.session("one");
                Session invalid = cluster.session("two")) {
            fill("COMPACTED", writer, invalid);
            cluster.flushAndCompact("COMPACTED");
            Manager.invalidate(invalid);

            // Phoenix 5.1 passes flushes on to Tephra's coprocessor, but not compactions.
            loadSnapshot(manager);
            cluster.flushAndCompact("COMPACTED");
            assertEquals(ALL, cluster.versions("COMPACTED"));

            cluster.compactWith("COMPACTED", TransactionProcessor.class);
            expectClean(cluster, "COMPACTED", writer);
        }
    }

    private static void fill(String table, Session writer, Session invalid) throws SQLException {
        writer.create(table);
        writer.write(table, "a", "committed");
        writer.commit();
        invalid.write(table, "a", "invalid");
        invalid.write(table, "b", "invalid");
        writer.write(table, "c", "open");
    }

    private static void expectClean(Cluster cluster, String table, Session writer)
            throws Exception {
        assertEquals(Arrays.asList("a=committed", "c=open"), cluster.versions(table));
        writer.commit();
        writer.expectCommitted(table, "a=committed", "c=open");
    }

    /**
     * A reader keeps the version that it sees, although a transaction with a lower pointer has
     * replaced it since. Tephra's own snapshots let a flush drop that version.
     */
    static void keepsVisible(Cluster cluster, Manager manager) throws Exception {
        try (Session writer = cluster.session("one");
                Session reader = cluster.session("two")) {
            writer.create("HISTORY");
            writer.write("HISTORY", "a", "obsolete");
            writer.commit();
            writer.write("HISTORY", "a", "replaced");
            long replaced = writer.writePointer();
            writer.commit();
            writer.write("HISTORY", "a", "seen");
            writer.commit();
            writer.write("HISTORY", "a", "newest");
            reader.expect("HISTORY", "a=seen");
            writer.commit();

            // The bound lags by a second. Until it has arrived, a flush would drop nothing anyway.
            Poll.until(
                    "the snapshot lets versions go",
                    () ->
                            TxUtils.createDummyTransaction(loadSnapshot(manager))
                                            .getVisibilityUpperBound()
                                    >= replaced);
            cluster.flushAndCompact("HISTORY");
            reader.expect("HISTORY", "a=seen");
            assertFalse("nothing was dropped", cluster.versions("HISTORY").contains("a=obsolete"));
            reader.commit();
        }
    }

    /** Publishes a current snapshot, and returns it once the region server has read it. */
    private static TransactionVisibilityState loadSnapshot(Manager manager) throws Exception {
        long now = System.currentTimeMillis();
        manager.publishSnapshot();
        // The region server runs in this JVM, and its cache is a singleton.
        TransactionStateCache cache = new TransactionStateCacheSupplier(new Configuration()).get();
        Poll.until(
                "the region server has read the snapshot",
                () -> {
                    TransactionVisibilityState state = cache.getLatestState();
                    return state != null && state.getTimestamp() >= now;
                });
        return cache.getLatestState();
    }
}
