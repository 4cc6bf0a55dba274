package seriatim;

import java.util.List;

/**
 * The reads of a transaction or a snapshot. Calls from several threads run one at a time. After a
 * {@link SeriatimException}, every further call fails in the same way.
 */
public abstract class TableView extends TableReader {
    private final HostedTransaction hosted;

    TableView(HostedTransaction hosted) {
        this.hosted = hosted;
    }

    final HostedTransaction hosted() {
        return hosted;
    }

    @Override
    final List<byte[]> read(String table, List<byte[]> keys) {
        return hosted.get(table, keys, false);
    }

    /** The value of a counter, which is 0 if it is absent. */
    public final long counter(String table, String key) {
        return hosted.counter(table, Arguments.key(key));
    }

    /** As {@link #counter(String, String)}. */
    public final long counter(String table, byte[] key) {
        return hosted.counter(table, Arguments.key(key));
    }

    /** The entries of a table. The scan's methods narrow it, and only iterating it reads. */
    public final Scan scan(String table) {
        return hosted.use(() -> new Scan(hosted, Arguments.table(table)));
    }
}
