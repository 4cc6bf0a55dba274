package seriatim;

import java.util.Objects;
import java.util.stream.Stream;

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
    final <T> T perform(String call, Reading<T> reading) {
        return reading.apply(hosted, false);
    }

    /** The entries of a table. The scan's methods narrow it, and only iterating it reads. */
    public final Scan scan(String table) {
        return scan(Range.of(table));
    }

    /** The entries of a range. Only iterating the scan reads. */
    public final Scan scan(Range range) {
        Objects.requireNonNull(range, "the range");
        return hosted.use(() -> new Scan(hosted, range));
    }

    /** The keys of a range, as a lazy stream that reads like a {@link Scan}, but no values. */
    public final Stream<TableKey> keys(Range range) {
        return scan(range).keys();
    }
}
