package seriatim;

import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Iterator;
import java.util.List;
import java.util.NoSuchElementException;
import java.util.Set;
import java.util.TreeSet;

/**
 * One iteration of a {@link Scan}. The transaction's lock guards it.
 *
 * <p>It fails at a row that was written after its start. A loop that moves each row to a later key
 * would meet the row again, and a loop that got the old value would overwrite its own update.
 */
final class ScanIterator implements Iterator<TableEntry> {
    private static final int FIRST_PAGE = 128;

    private final HostedTransaction tx;
    private final Range range;
    private final int kind;

    /** The keys still to come that the transaction has put since the iteration began. */
    private final Set<byte[]> putAhead = new TreeSet<>(Arrays::compareUnsigned);

    private boolean hasNewJob;
    private ArrayDeque<TableEntry> page = new ArrayDeque<>();
    private int pageSize = FIRST_PAGE;
    private boolean more = true;
    private long left;
    private byte[] last;
    private Written seen;

    /** Where the last query has stopped, which may be beyond its last entry. Empty if unknown. */
    private String cursor = "";

    /** The entry that {@link #hasNext} has promised, or null. */
    private TableEntry ahead;

    /** A list of written keys. Only iterators hold earlier nodes, so an abandoned one is free. */
    static final class Written {
        private byte[] table;

        /**
         * Null for a change of a job or the deletion of a range, whose keys only the server knows.
         */
        private byte[] key;

        private boolean isDeletion;
        private Written next;

        Written append(byte[] writtenTable, byte[] writtenKey, boolean deletes) {
            next = new Written();
            next.table = writtenTable;
            next.key = writtenKey;
            next.isDeletion = deletes;
            return next;
        }
    }

    /** {@code kind} is {@link Query#ENTRIES}, or {@link Query#KEYS} for entries without values. */
    ScanIterator(HostedTransaction tx, Range range, int kind) {
        this.tx = tx;
        this.range = range;
        this.kind = kind;
        left = range.mostKeys();
        range.requireBoundsWithPrefix();
        seen = tx.use(tx::lastWritten);
    }

    @Override
    public boolean hasNext() {
        return tx.use(this::advance);
    }

    @Override
    public TableEntry next() {
        return tx.use(() -> {
            if (!advance()) {
                throw new NoSuchElementException("the scan has no more entries");
            }
            TableEntry entry = ahead;
            ahead = null;
            return entry;
        });
    }

    private boolean advance() {
        noteWrites();
        if (ahead == null && left > 0) {
            if (hasNewJob) {
                throw meetsOwnWrite("a job");
            }
            while (page.isEmpty() && more) {
                fetch();
            }
            ahead = page.poll();
            left = ahead == null ? 0 : left - 1;
            last = ahead == null ? last : ahead.keyBytes();
        }
        if (ahead != null && putAhead.contains(last)) {
            throw meetsOwnWrite("the key " + Text.showKey(last));
        }
        return ahead != null;
    }

    private void noteWrites() {
        while (seen.next != null) {
            seen = seen.next;
            if (!Arrays.equals(seen.table, range.table())) {
                continue;
            }
            boolean isToCome = isToCome(seen.key);
            if (isToCome) {
                dropFrom(seen.key);
            }
            if (seen.key == null) {
                hasNewJob |= !seen.isDeletion;
            } else if (!seen.isDeletion && (isToCome || ahead != null)) {
                putAhead.add(seen.key);
            }
        }
    }

    private SeriatimException meetsOwnWrite(String what) {
        String message =
                String.format(
                        "a scan of table \"%s\" has met %s that its transaction has written since"
                            + " the scan began: read the scan's entries into a list before the loop"
                            + " writes",
                        Text.show(range.table()), what);
        return tx.refuse(new InvalidRequestException(message, false));
    }

    private boolean isToCome(byte[] key) {
        return key == null || range.isAfter(key, last) && range.contains(key);
    }

    /** Drops the entries that a write may have outdated. Without a key, that is all of them. */
    private void dropFrom(byte[] key) {
        more = true;
        cursor = "";
        while (!page.isEmpty() && (key == null || !range.isAfter(key, page.getLast().keyBytes()))) {
            page.removeLast();
            pageSize = FIRST_PAGE; // The next page may be wasted too.
        }
    }

    private void fetch() {
        long most = Math.min(left, pageSize);
        if (kind == Query.ENTRIES && !range.isReverse()) {
            // Every server has this action, and a query needs an extended request.
            Encoder action = range.encodeBounds(new Encoder().u8(StepCall.SCAN), last);
            page = tx.request(action.varint(most), false, this::readScan);
        } else {
            Encoder action = new Encoder().u8(StepCall.QUERY).varint(2);
            range.encodeSelection(range.encodeLimitMark(action).u8(kind), last, most, cursor);
            page = tx.request(action, false, this::readQuery);
        }
        pageSize = Math.min(4 * pageSize, HostedTransaction.ITEMS_MAX);
    }

    private ArrayDeque<TableEntry> readScan(Decoder in) {
        more = in.flag();
        return checked(in.each(entry -> new TableEntry(entry.sized(), entry.sized())), false);
    }

    private ArrayDeque<TableEntry> readQuery(Decoder in) {
        Query.readLimitMark(in);
        String before = cursor;
        cursor = in.text();
        more = !cursor.isEmpty();
        return checked(in.counted(entry -> Query.readEntry(kind, entry)), !cursor.equals(before));
    }

    private ArrayDeque<TableEntry> checked(List<TableEntry> entries, boolean cursorHasMoved) {
        boolean advances =
                entries.isEmpty()
                        ? !more || cursorHasMoved
                        : range.isAfter(entries.get(0).keyBytes(), last);
        if (!advances) {
            throw Decoder.malformed("a page that does not advance the scan");
        }
        return new ArrayDeque<>(entries);
    }
}
