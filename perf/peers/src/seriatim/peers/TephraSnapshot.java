package seriatim.peers;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TxConstants;
import org.apache.tephra.persist.TransactionSnapshot;
import org.apache.tephra.snapshot.SnapshotCodecProvider;

import java.io.BufferedOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.TreeMap;
import java.util.stream.LongStream;

/**
 * Writes a snapshot with invalid transactions, using Tephra's codec. Invalidating them through a
 * client would take quadratic time, because each start returns the whole list.
 */
public final class TephraSnapshot {
    private TephraSnapshot() {}

    /** Takes the file, the snapshot's time in ms, and the number of invalid transactions. */
    public static void main(String[] arguments) throws IOException {
        long time = Long.parseLong(arguments[1]);
        // One in each millisecond before the snapshot.
        List<Long> invalid =
                LongStream.range(time - Long.parseLong(arguments[2]), time)
                        .mapToObj(ms -> ms * TxConstants.MAX_TX_PER_MS)
                        .toList();
        long pointer = time * TxConstants.MAX_TX_PER_MS;
        var snapshot = new TransactionSnapshot(time, pointer, pointer, invalid, new TreeMap<>());
        try (var file = new BufferedOutputStream(Files.newOutputStream(Path.of(arguments[0])))) {
            new SnapshotCodecProvider(new Configuration(false)).encode(file, snapshot);
        }
    }
}
