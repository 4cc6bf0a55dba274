package seriatim;

import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * The entries of a range, ascending by the bytes of their keys. Immutable: each method that narrows
 * it returns a changed copy. An iteration reads page by page, and each step sees the writes that
 * the transaction has made before it.
 */
public final class Scan implements Iterable<TableEntry> {
    private static final int FIRST_PAGE = 128;

    private final HostedTransaction tx;
    private final byte[] table;
    private final byte[] prefix;
    private final byte[] start;
    private final byte[] end;
    private final long limit;

    /** A list of written keys. Only iterators hold earlier nodes, so an abandoned one is free. */
    static final class Written {
        private byte[] table;
        private byte[] key;
        private Written next;

        Written append(byte[] writtenTable, byte[] writtenKey) {
            next = new Written();
            next.table = writtenTable;
            next.key = writtenKey;
            return next;
        }
    }

    Scan(HostedTransaction tx, byte[] table) {
        this(tx, table, new byte[0], new byte[0], null, Long.MAX_VALUE);
    }

    private Scan(
            HostedTransaction tx,
            byte[] table,
            byte[] prefix,
            byte[] start,
            byte[] end,
            long limit) {
        this.tx = tx;
        this.table = table;
        this.prefix = prefix;
        this.start = start;
        this.end = end;
        this.limit = limit;
    }

    /** Only the keys with this prefix. */
    public Scan prefix(String prefix) {
        return prefix(Arguments.key(prefix));
    }

    /** As {@link #prefix(String)}. */
    public Scan prefix(byte[] prefix) {
        return new Scan(tx, table, Arguments.key(prefix).clone(), start, end, limit);
    }

    /** Only this key and those after it. */
    public Scan start(String start) {
        return start(Arguments.key(start));
    }

    /** As {@link #start(String)}. */
    public Scan start(byte[] start) {
        return new Scan(tx, table, prefix, Arguments.key(start).clone(), end, limit);
    }

    /** Only the keys before this one. */
    public Scan end(String end) {
        return end(Arguments.key(end));
    }

    /** As {@link #end(String)}. */
    public Scan end(byte[] end) {
        return new Scan(tx, table, prefix, start, Arguments.key(end).clone(), limit);
    }

    /** At most this many entries. */
    public Scan limit(long limit) {
        Arguments.require(limit >= 0, "the limit must not be negative");
        return new Scan(tx, table, prefix, start, end, limit);
    }

    /** The entries as a lazy stream. */
    public Stream<TableEntry> stream() {
        return StreamSupport.stream(spliterator(), false);
    }

    @Override
    public Spliterator<TableEntry> spliterator() {
        return Spliterators.spliteratorUnknownSize(iterator(), Spliterator.ORDERED);
    }

    @Override
    public Iterator<TableEntry> iterator() {
        return new Cursor();
    }

    /** One iteration. The transaction's lock guards it. */
    private final class Cursor implements Iterator<TableEntry> {
        private ArrayDeque<TableEntry> page = new ArrayDeque<>();
        private int pageSize = FIRST_PAGE;
        private boolean more = true;
        private long left = limit;
        private byte[] last;
        private Written seen;

        /** The entry that {@link #hasNext} has promised, or null. */
        private TableEntry ahead;

        @Override
        public boolean hasNext() {
            return tx.use(this::advance);
        }

        @Override
        public TableEntry next() {
            return tx.use(
                    () -> {
                        if (!advance()) {
                            throw new NoSuchElementException("the scan has no more entries");
                        }
                        TableEntry entry = ahead;
                        ahead = null;
                        return entry;
                    });
        }

        private boolean advance() {
            if (ahead == null && left > 0) {
                while (seen != null && seen.next != null) {
                    seen = seen.next;
                    if (Arrays.equals(seen.table, table) && isToCome(seen.key)) {
                        dropFrom(seen.key);
                    }
                }
                if (page.isEmpty() && more) {
                    fetch();
                }
                ahead = page.poll();
                left = ahead == null ? 0 : left - 1;
                last = ahead == null ? last : ahead.keyBytes();
            }
            return ahead != null;
        }

        private boolean isToCome(byte[] key) {
            return Arrays.compareUnsigned(key, last) > 0
                    && (end == null || Arrays.compareUnsigned(key, end) < 0)
                    && Arrays.equals(
                            key, 0, Math.min(key.length, prefix.length), prefix, 0, prefix.length);
        }

        private void dropFrom(byte[] key) {
            more = true;
            while (!page.isEmpty() && Arrays.compareUnsigned(page.getLast().keyBytes(), key) >= 0) {
                page.removeLast();
                pageSize = FIRST_PAGE; // The next page may be wasted too.
            }
        }

        private void fetch() {
            Encoder action = new Encoder().u8(StepCall.SCAN).sized(table).sized(prefix);
            action.sized(last == null ? start : last).u8(last == null ? 0 : 1);
            if (end == null) {
                action.u8(0);
            } else {
                action.u8(1).sized(end);
            }
            page = tx.request(action.varint(Math.min(left, pageSize)), false, this::readPage);
            pageSize = Math.min(4 * pageSize, HostedTransaction.ITEMS_MAX);
            seen = tx.lastWritten();
        }

        private ArrayDeque<TableEntry> readPage(Decoder in) {
            more = in.flag();
            List<TableEntry> entries =
                    in.each(entry -> new TableEntry(entry.sized(), entry.sized()));
            // Null is before every key.
            if (entries.isEmpty()
                    ? more
                    : Arrays.compareUnsigned(entries.get(0).keyBytes(), last) <= 0) {
                throw Decoder.malformed("a page that does not advance the scan");
            }
            return new ArrayDeque<>(entries);
        }
    }
}
