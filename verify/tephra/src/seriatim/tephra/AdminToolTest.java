package seriatim.tephra;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionAdmin;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TxConstants;
import org.junit.Rule;
import org.junit.Test;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;

/** Tephra's command-line tool, in a JVM of its own, with its own wiring and discovery. */
public final class AdminToolTest {
    @Rule public final Harness harness = new Harness();

    /** Operators truncate the invalid list this way after a major compaction. */
    @Test
    public void toolCountsAndTruncatesInvalidTransactions() throws Exception {
        var registry = new Registry(harness);
        Server server = Server.start(harness, "--tephra-admin");
        registry.announce(server.tephraPort());
        TransactionSystemClient client = Clients.connect(server.tephraPort());
        long kept = client.startShort().getTransactionId();
        long removed = client.startShort().getTransactionId();
        client.invalidate(kept);
        client.invalidate(removed);

        assertEquals(sizes(2, 1), admin(registry, "--truncate-invalid-tx", removed));
        assertArrayEquals(new long[] {kept}, Clients.snapshot(client).getInvalids());
        long now = System.currentTimeMillis();
        assertEquals(sizes(1, 0), admin(registry, "--truncate-invalid-tx-before", now));
    }

    private static List<String> sizes(int before, int after) {
        return List.of(
                "Invalid list size before truncation: " + before,
                "Invalid list size after truncation: " + after);
    }

    private List<String> admin(Registry registry, String option, long value) throws Exception {
        // The tool reads its settings from core-site.xml on the class path.
        Path directory = harness.newDirectory();
        var settings = new Configuration(false);
        settings.set(TxConstants.Service.CFG_DATA_TX_ZOOKEEPER_QUORUM, registry.address());
        try (var file = Files.newOutputStream(directory.resolve("core-site.xml"))) {
            settings.writeXml(file);
        }
        var tool =
                new ProcessBuilder(
                        Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                        "-XX:TieredStopAtLevel=1",
                        // Guice 3 defines classes by reflection.
                        "--add-opens=java.base/java.lang=ALL-UNNAMED",
                        "--class-path",
                        directory + File.pathSeparator + System.getProperty("java.class.path"),
                        TransactionAdmin.class.getName(),
                        option,
                        Long.toString(value));
        return new String(harness.run(tool), UTF_8).lines().toList();
    }
}
