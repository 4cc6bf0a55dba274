package seriatim.tephra;

import static org.junit.Assert.assertArrayEquals;
import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;
import static org.junit.Assert.assertTrue;

import com.google.common.primitives.Longs;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionManager;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TxConstants;
import org.apache.tephra.inmemory.InMemoryTxSystemClient;
import org.apache.tephra.metrics.TxMetricsCollector;
import org.apache.tephra.persist.LocalFileTransactionStateStorage;
import org.apache.tephra.persist.TransactionSnapshot;
import org.apache.tephra.snapshot.SnapshotCodecProvider;
import org.junit.Rule;
import org.junit.Test;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.stream.LongStream;

/** Moving from Tephra's transaction manager to Seriatim and back, by snapshot files. */
public final class MigrationTest {
    @Rule public final Harness harness = new Harness();
    private final Store<String> store = new Store<>();
    private final SnapshotCodecProvider codecs = new SnapshotCodecProvider(Clients.settings());

    /** The file is one that Tephra's manager wrote, with open transactions and a checkpoint. */
    @Test
    public void importHidesAllThatTephraHadNotCommitted() throws Exception {
        Path directory = harness.newDirectory();
        TransactionManager manager = startTephra(directory);
        var tephra = new InMemoryTxSystemClient(manager);
        var invalid = store.begin(tephra).put("invalid", "hidden");
        tephra.invalidate(invalid.transaction().getTransactionId());
        var open = store.begin(tephra).put("open", "hidden");
        open.context().checkpoint();
        open.put("checkpoint", "hidden");
        store.commit(tephra, "committed", "visible");
        long last = tephra.startLong().getWritePointer();
        // A clean stop writes the last snapshot.
        manager.stopAndWait();

        Transaction reader = serveImported(newestSnapshot(directory)).startShort();
        assertEquals("visible", store.get("committed", reader));
        long[] hidden = {
            invalid.transaction().getTransactionId(),
            open.transaction().getTransactionId(),
            open.transaction().getWritePointer(),
            last
        };
        assertArrayEquals(hidden, reader.getInvalids());
        assertTrue(reader.getWritePointer() > last);
    }

    /** Each start carries the whole invalid list, here 800 kB. */
    @Test
    public void transactionsWorkWith100000InvalidOnes() throws Exception {
        long now = System.currentTimeMillis();
        long first = (now - 60_000) * TxConstants.MAX_TX_PER_MS;
        long[] invalid = LongStream.range(0, 100_000).map(index -> first + 3 * index).toArray();
        long last = invalid[invalid.length - 1] + 1;
        List<Long> listed = Arrays.stream(invalid).boxed().toList();
        Path file = harness.newDirectory().resolve("snapshot." + now);
        try (var output = Files.newOutputStream(file)) {
            codecs.encode(
                    output, new TransactionSnapshot(now, last, last, listed, new TreeMap<>()));
        }
        TransactionSystemClient client = serveImported(file);

        // A checkpoint and an abort send the whole list back to the server.
        var writer = store.begin(client).put("row", "written");
        writer.context().checkpoint();
        assertArrayEquals(invalid, writer.transaction().getInvalids());
        writer.context().finish();
        assertEquals("written", store.get("row", Clients.snapshot(client)));

        assertTrue(client.truncateInvalidTx(Set.of(invalid[0])));
        long[] rest = Arrays.copyOfRange(invalid, 1, invalid.length);
        assertArrayEquals(rest, Clients.snapshot(client).getInvalids());
        assertEquals(rest.length, client.getInvalidSize());
    }

    /** The way back: the export of a stopped server lists its open transactions as invalid. */
    @Test
    public void tephraContinuesFromAStoppedServer() throws Exception {
        Path data = harness.newDirectory().resolve("data");
        Server server = Server.start(harness, data);
        Transaction before = populate(Clients.connect(server.tephraPort()));
        server.kill();
        Path directory = harness.newDirectory();
        harness.run(Harness.seriatim("tephra", "snapshot", "--data", data, "--dir", directory));

        var tephra = new InMemoryTxSystemClient(startTephra(directory));
        Transaction after = Clients.snapshot(tephra);
        LongStream hidden =
                LongStream.concat(
                        Arrays.stream(before.getInvalids()), Arrays.stream(before.getInProgress()));
        assertArrayEquals(hidden.sorted().toArray(), after.getInvalids());
        assertArrayEquals(new long[0], after.getInProgress());
        assertTrue(after.getWritePointer() > before.getWritePointer());
        assertEquals("visible", store.get("committed", after));
        assertNull(store.get("open", after));
    }

    /** HBase's region servers read this export to decide which versions they may drop. */
    @Test
    public void tephraLoadsTheExportOfARunningServer() throws Exception {
        Server server = Server.start(harness);
        Transaction before = populate(Clients.connect(server.tephraPort()));
        Path directory = harness.newDirectory();
        String address = server.address();
        byte[] printed = harness.run(Harness.seriatim("tephra", "snapshot", "--addr", address));
        harness.run(Harness.seriatim("tephra", "snapshot", "--addr", address, "--dir", directory));

        TransactionSnapshot decoded = codecs.decode(new ByteArrayInputStream(printed));
        TransactionSnapshot loaded = startTephra(directory).getCurrentState();
        long oldest = before.getFirstInProgress();
        assertArrayEquals(before.getInvalids(), Longs.toArray(decoded.getInvalid()));
        for (TransactionSnapshot export : List.of(decoded, loaded)) {
            var open = export.getInProgress();
            assertArrayEquals(before.getInProgress(), Longs.toArray(open.tailMap(oldest).keySet()));
            // One artificial entry may come first. It keeps the versions that readers still need.
            // It is past its deadline, so a running manager may have made it invalid already.
            var artificial = new TreeSet<>(export.getInvalid());
            for (long invalid : before.getInvalids()) {
                assertTrue(artificial.remove(invalid));
            }
            artificial.addAll(open.headMap(oldest).keySet());
            assertTrue(artificial.size() <= 1 && artificial.tailSet(oldest).isEmpty());
            assertTrue(export.getVisibilityUpperBound() < oldest);
        }
    }

    /** Leaves invalid, open and committed transactions, and returns a snapshot of them. */
    private Transaction populate(TransactionSystemClient client) throws Exception {
        client.invalidate(client.checkpoint(client.startShort()).getTransactionId());
        store.begin(client).put("open", "hidden").context().checkpoint();
        client.startLong();
        store.commit(client, "committed", "visible");
        // Committed, not aborted: the export of a killed server has only durable decisions.
        Transaction snapshot = client.startShort();
        client.commitOrThrow(snapshot);
        assertEquals(2, snapshot.getInvalids().length);
        assertEquals(3, snapshot.getInProgress().length);
        return snapshot;
    }

    private TransactionSystemClient serveImported(Path snapshot) throws Exception {
        Path data = harness.newDirectory().resolve("data");
        harness.run(Harness.seriatim("tephra", "import", snapshot, "--data", data));
        return Clients.connect(Server.start(harness, data, "--tephra-admin").tephraPort());
    }

    private TransactionManager startTephra(Path directory) {
        var settings = new Configuration(false);
        settings.set(TxConstants.Manager.CFG_TX_SNAPSHOT_LOCAL_DIR, directory.toString());
        var metrics = new TxMetricsCollector();
        var storage = new LocalFileTransactionStateStorage(settings, codecs, metrics);
        var manager = new TransactionManager(settings, storage, metrics);
        manager.startAndWait();
        harness.own(manager::stopAndWait);
        return manager;
    }

    private static Path newestSnapshot(Path directory) throws IOException {
        try (var files = Files.list(directory)) {
            return files.filter(file -> file.getFileName().toString().startsWith("snapshot."))
                    .max(Path::compareTo)
                    .orElseThrow();
        }
    }
}
