package seriatim.phoenix;

import static org.junit.Assert.assertEquals;

import java.util.Arrays;

/** Scenarios that replace the manager while HBase and the applications keep running. */
final class Migration {
    private Migration() {}

    /** From Tephra to Seriatim, by the snapshot that Tephra writes when it stops. */
    static void fromTephra(Cluster cluster, Manager running) throws Exception {
        running.stop();
        String directory = "/tephra/before";
        Tephra tephra = new Tephra(cluster, directory);
        Seriatim seriatim = new Seriatim(cluster, "imported");
        replace(
                cluster,
                "IMPORTED",
                tephra,
                seriatim,
                () -> {
                    tephra.stop();
                    seriatim.importFrom(directory);
                });
    }

    /** From Seriatim back to Tephra, which starts from an exported snapshot. */
    static void toTephra(Cluster cluster, Manager running) throws Exception {
        running.stop();
        String directory = "/tephra/after";
        Seriatim seriatim = new Seriatim(cluster, "exported");
        replace(
                cluster,
                "EXPORTED",
                seriatim,
                new Tephra(cluster, directory),
                () -> {
                    seriatim.stop();
                    seriatim.exportTo(directory);
                });
    }

    private static void replace(
            Cluster cluster, String table, Manager before, Manager after, Step handOver)
            throws Exception {
        try (Session writer = cluster.session(table);
                Session invalid = cluster.session(table);
                Session open = cluster.session(table)) {
            before.start();
            writer.create(table);
            writer.write(table, "a", "committed");
            writer.commit();
            invalid.write(table, "a", "invalid");
            Manager.invalidate(invalid);
            open.write(table, "b", "open");
            // A checkpoint gives the open transaction a second pointer.
            open.execute(
                    "UPSERT INTO " + table + " SELECT 'c', V FROM " + table + " WHERE K = 'b'");
            open.expect(table, "a=committed", "b=open", "c=open");
            writer.write(table, "d", "committed");
            writer.commit();

            handOver.run();
            after.start();

            writer.expectCommitted(table, "a=committed", "d=committed");
            writer.write(table, "d", "later");
            writer.commit();
            writer.expectCommitted(table, "a=committed", "d=later");
            assertEquals(
                    Arrays.asList(
                            "a=invalid",
                            "a=committed",
                            "b=open",
                            "c=open",
                            "d=later",
                            "d=committed"),
                    cluster.versions(table));
        } finally {
            before.stop();
            after.stop();
        }
    }
}
