package seriatim;

/**
 * The content of a snapshot, and its wire format: in full, or as a delta from a base. Immutable.
 */
final class View {
    private static final View NONE = new View();
    private static final int DIGEST = 1;
    private static final int INVALID = 2;
    private static final int INTERVALS = 4;

    private final long boot;
    private final long number;
    private final long readPointer;
    private final long csn;
    private final PointerSet inProgress;
    private final long invalidVersion;
    private final PointerSet invalid;

    /**
     * The start and the exclusive end of each interval that a crash left unaccounted, ascending.
     */
    private final long[] intervals;

    private final boolean matchesDigest;

    private View() {
        boot = 0;
        number = 0;
        readPointer = 0;
        csn = 0;
        inProgress = PointerSet.EMPTY;
        invalidVersion = 0;
        invalid = PointerSet.EMPTY;
        intervals = new long[0];
        matchesDigest = true;
    }

    private View(Decoder in, long boot, long number, View base, View newest) {
        this.boot = boot;
        this.number = number;
        int flags = in.u8();
        if (flags > 7 || (flags & (INVALID | INTERVALS)) == INTERVALS) {
            throw Decoder.malformed("snapshot flags " + flags);
        }
        readPointer = base.readPointer + in.zigzag();
        csn = base.csn + in.zigzag();
        inProgress = base.inProgress.changed(in, readPointer >>> 8);
        invalidVersion = base.invalidVersion + ((flags & INVALID) == 0 ? 0 : in.zigzag());
        if ((flags & INVALID) == 0) {
            invalid = base.invalid;
        } else if (newest != null
                && newest.boot == boot
                && newest.invalidVersion == invalidVersion) {
            // Every request in flight gets the same change, which after a truncation is large.
            PointerSet.skip(in);
            invalid = newest.invalid;
        } else {
            invalid = base.invalid.changed(in, readPointer >>> 8);
        }
        intervals = (flags & INTERVALS) == 0 ? base.intervals : readIntervals(in);
        matchesDigest = (flags & DIGEST) == 0 || in.u64() == digest();
        in.end();
    }

    /**
     * Reads the reply to a request that named {@code base}. Returns null if the base or the digest
     * does not match.
     */
    static View read(Decoder in, View base, View newest) {
        int tag = in.u8();
        if (tag > 2) {
            throw Decoder.malformed("snapshot tag " + tag);
        }
        View view;
        if (tag == 2) {
            view = new View(in, in.u64(), in.varint(), NONE, newest);
        } else {
            long number = in.varint();
            long distance = tag == 1 ? in.varint() : 0;
            if (base == null || base.number != number - distance) {
                return null;
            }
            if (tag == 0) {
                in.end();
                return base;
            }
            view = new View(in, base.boot, number, base, newest);
        }
        return view.matchesDigest ? view : null;
    }

    private static long[] readIntervals(Decoder in) {
        long[] bounds = new long[2 * in.count()];
        long previous = 0;
        for (int i = 0; i < bounds.length; i++) {
            bounds[i] = previous + in.varint();
            if (Long.compareUnsigned(bounds[i], previous) < 0
                    || i % 2 == 1 && bounds[i] == previous) {
                throw Decoder.malformed("an interval that is empty or out of range");
            }
            previous = bounds[i];
        }
        return bounds;
    }

    long digest() {
        long digest =
                fold(fold(fold(fold(0, readPointer), csn), inProgress.digest()), invalid.digest());
        for (long bound : intervals) {
            digest = fold(digest, bound);
        }
        return digest;
    }

    private static long fold(long digest, long part) {
        return (Long.rotateLeft(digest, 23) ^ part) * PointerSet.GOLDEN;
    }

    void encodeAsBase(Encoder out) {
        out.u64(boot).varint(number);
    }

    /** Whether this is the better base. Replies can arrive out of order. */
    boolean supersedes(View other) {
        return number != 0
                && (other == null
                        || other.boot != boot
                        || Long.compareUnsigned(other.number, number) < 0);
    }

    long readPointer() {
        return readPointer;
    }

    long csn() {
        return csn;
    }

    boolean isVisible(long version) {
        return Long.compareUnsigned(version, readPointer) <= 0
                && !inProgress.contains(version)
                && !isInvalid(version);
    }

    boolean isInvalid(long version) {
        // A version is in an interval if an odd number of bounds are at or below it.
        int low = 0;
        int high = intervals.length;
        while (low < high) {
            int middle = (low + high) >>> 1;
            if (Long.compareUnsigned(intervals[middle], version) <= 0) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        return low % 2 == 1 || invalid.contains(version);
    }
}
