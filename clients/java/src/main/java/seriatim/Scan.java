package seriatim;

import java.util.Iterator;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * The entries of a {@link Range}, ascending by the bytes of their keys unless it is reversed.
 * Immutable: each method that narrows it returns a changed copy. An iteration reads page by page.
 *
 * <p>An iteration shows the transaction's earlier writes, and skips a key that is deleted
 * meanwhile. If it reaches a key that the transaction has written since the iteration began, or
 * goes on after a new job in its table, it fails the transaction with an {@link
 * InvalidRequestException}.
 */
public final class Scan implements Iterable<TableEntry> {
    private final HostedTransaction tx;
    private final Range range;

    Scan(HostedTransaction tx, Range range) {
        this.tx = tx;
        this.range = range;
    }

    /** Only the keys with this prefix. */
    public Scan prefix(String prefix) {
        return new Scan(tx, range.prefix(prefix));
    }

    /** As {@link #prefix(String)}. */
    public Scan prefix(byte[] prefix) {
        return new Scan(tx, range.prefix(prefix));
    }

    /** Only this tuple, and the longer tuples that start with its elements. */
    public Scan prefix(Tuple prefix) {
        return new Scan(tx, range.prefix(prefix));
    }

    /** Only this key and the greater ones. */
    public Scan start(String start) {
        return new Scan(tx, range.start(start));
    }

    /** As {@link #start(String)}. */
    public Scan start(byte[] start) {
        return new Scan(tx, range.start(start));
    }

    /** As {@link #start(String)}. */
    public Scan start(Tuple start) {
        return new Scan(tx, range.start(start));
    }

    /** Only the keys that are less than this one. */
    public Scan end(String end) {
        return new Scan(tx, range.end(end));
    }

    /** As {@link #end(String)}. */
    public Scan end(byte[] end) {
        return new Scan(tx, range.end(end));
    }

    /** As {@link #end(String)}. */
    public Scan end(Tuple end) {
        return new Scan(tx, range.end(end));
    }

    /** At most this many entries. */
    public Scan limit(long limit) {
        return new Scan(tx, range.limit(limit));
    }

    /** The same entries, descending. */
    public Scan reverse() {
        return new Scan(tx, range.reverse());
    }

    /** The entries as a lazy stream. */
    public Stream<TableEntry> stream() {
        return StreamSupport.stream(spliterator(), false);
    }

    /** The keys as a lazy stream, for which the server sends no values. */
    Stream<TableKey> keys() {
        Iterator<TableEntry> entries = new ScanIterator(tx, range, Query.KEYS);
        return StreamSupport.stream(ordered(entries), false)
                .map(entry -> new TableKey(entry.keyBytes()));
    }

    @Override
    public Spliterator<TableEntry> spliterator() {
        return ordered(iterator());
    }

    private static Spliterator<TableEntry> ordered(Iterator<TableEntry> entries) {
        return Spliterators.spliteratorUnknownSize(entries, Spliterator.ORDERED);
    }

    @Override
    public Iterator<TableEntry> iterator() {
        return new ScanIterator(tx, range, Query.ENTRIES);
    }
}
