package seriatim;

import java.util.Set;
import java.util.stream.Stream;

/** What a queued attempt of {@code run} asks for. Times are in nanoseconds. */
final class Priority {
    private static final int RESERVED_MAX = 4096;
    private static final long MILLIS_MAX = 0xffff_ffffL;

    private final long since;
    private final long lease;
    private final long[] reserved;

    /** For a run that first queued at this time. */
    Priority(long since) {
        this(since, 0, new long[0]);
    }

    private Priority(long since, long lease, long[] reserved) {
        this.since = since;
        this.lease = lease;
        this.reserved = reserved;
    }

    boolean reserves() {
        return reserved.length > 0;
    }

    Priority withoutReservation() {
        return new Priority(since);
    }

    /** After an attempt that took this long, and lost although it was queued. */
    Priority reserving(Set<Long> lost, ChangeSet changes, long took) {
        long[] ids =
                Stream.of(lost, changes.writes().keySet(), changes.reads().keySet())
                        .flatMap(Set::stream)
                        .limit(RESERVED_MAX)
                        .mapToLong(id -> id)
                        .toArray();
        return new Priority(since, 2 * took, ids);
    }

    void encode(Encoder out, long now) {
        out.varint(millis(now - since)).varint(millis(lease)).varint(reserved.length);
        for (long id : reserved) {
            out.u64(id);
        }
    }

    private static long millis(long time) {
        return Math.min(Math.max(time, 0) / Time.MILLISECOND, MILLIS_MAX);
    }
}
