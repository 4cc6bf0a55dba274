package seriatim;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** What a queued attempt of {@code run} asks for. Times are in nanoseconds. */
final class Priority {
    private static final int RESERVED_MAX = 4096;
    private static final long MILLIS_MAX = 0xffff_ffffL;

    private final long since;
    private final long lease;
    private final List<Long> reserved;

    /** How many IDs at the end of {@code reserved} the transaction only reads. */
    private final int reservedReads;

    /** Whether the transaction only reads the queue's ID. */
    private final boolean isReader;

    /** For a run that first queued at this time. */
    Priority(long since, boolean isReader) {
        this(since, 0, List.of(), 0, isReader);
    }

    private Priority(
            long since, long lease, List<Long> reserved, int reservedReads, boolean isReader) {
        this.since = since;
        this.lease = lease;
        this.reserved = reserved;
        this.reservedReads = reservedReads;
        this.isReader = isReader;
    }

    long since() {
        return since;
    }

    boolean reserves() {
        return !reserved.isEmpty();
    }

    boolean hasReads() {
        return isReader || reservedReads > 0;
    }

    /** After an attempt that took this long, and lost although it was queued. */
    Priority reserving(Set<Long> lost, ChangeSet changes, long took) {
        Set<Long> writes = changes.writes().keySet();
        Set<Long> marks = changes.marks().keySet();
        Map<Boolean, List<Long>> byChanged =
                Stream.of(lost, writes, changes.reads().keySet())
                        .flatMap(Set::stream)
                        .limit(RESERVED_MAX)
                        .collect(
                                Collectors.partitioningBy(
                                        id -> writes.contains(id) || marks.contains(id)));
        List<Long> onlyRead = byChanged.get(false);
        List<Long> ids = new ArrayList<>(byChanged.get(true));
        ids.addAll(onlyRead);
        return new Priority(since, 2 * took, ids, onlyRead.size(), isReader);
    }

    void encode(Encoder out, long now) {
        out.varint(millis(now - since)).varint(millis(lease)).varint(reserved.size());
        for (long id : reserved) {
            out.u64(id);
        }
    }

    /** The fields of the flag READS, without ranges. */
    void encodeReads(Encoder out) {
        out.u8(isReader ? 1 : 0).varint(reservedReads).u8(0);
    }

    private static long millis(long time) {
        return Math.min(Math.max(time, 0) / Time.MILLISECOND, MILLIS_MAX);
    }
}
