package seriatim;

import java.util.TreeSet;

/**
 * The batches that a client has leased without one of their unapplied parts. Reporting all parts of
 * such a batch would commit it without the writes for the other stores.
 */
final class PartialLeases {
    private static final int IDS_MAX = 4096;

    private final TreeSet<Long> ids = new TreeSet<>(Long::compareUnsigned);

    /** Bounds the memory: all batches below it count. */
    private long floor;

    synchronized void add(long id) {
        if (!contains(id) && ids.add(id) && ids.size() > IDS_MAX) {
            floor = ids.pollFirst() + 1;
        }
    }

    synchronized boolean contains(long id) {
        return Long.compareUnsigned(id, floor) < 0 || ids.contains(id);
    }
}
