package seriatim;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;

/**
 * Transactions that are begun beside a commit, for a later transaction that only writes: see
 * "Spares" in formats/wire/TABLES.md. The engine calls it under its own lock, so it never calls the
 * engine while it holds its monitor.
 */
final class Spares {
    static final long AGE = 100 * Time.MILLISECOND;

    private static final long LIFETIME_MILLIS_MIN = 1000;
    private static final long LIFETIME_MILLIS_MAX = 30_000;
    private static final int SPARES_MAX = 256;
    private static final int OPTIONS_MAX = 64;
    private static final int PAUSE_MIN = 4;
    private static final int PAUSE_MAX = 4096;

    /** Oldest first. */
    private final ArrayDeque<Spare> ready = new ArrayDeque<>();

    /** The time of the last commit with each set of options. */
    private final Map<List<?>, Long> committedAt = new HashMap<>();

    /** The length of the next pause follows from it. */
    private int pause;

    /** The number of transactions that the current pause has left. */
    private int skips;

    private record Spare(List<?> options, long pointer, long arrivedAt) {
        Spare(List<?> options, long pointer) {
            this(options, pointer, Time.now());
        }
    }

    /**
     * How one transaction commits.
     *
     * @param pointer the spare to commit in, or 0
     * @param wantsNext whether the commit should have a begin beside it
     */
    record Plan(long pointer, boolean wantsNext) {}

    static boolean suit(TableOptions options) {
        long millis = options.lifetimeMillis();
        return millis == 0 || LIFETIME_MILLIS_MIN <= millis && millis <= LIFETIME_MILLIS_MAX;
    }

    /** Takes the newest spare with these options, if there is one. */
    synchronized Plan take(TableOptions options) {
        if (skips > 0) {
            skips--;
            return new Plan(0, false);
        }
        List<?> wanted = options.ofBegin();
        long oldest = Time.now() - AGE;
        for (Iterator<Spare> spares = ready.descendingIterator(); spares.hasNext(); ) {
            Spare spare = spares.next();
            if (spare.options.equals(wanted) && spare.arrivedAt > oldest) {
                spares.remove();
                return new Plan(spare.pointer, true);
            }
        }
        return new Plan(0, committedAt.getOrDefault(wanted, oldest) > oldest);
    }

    /** Returns false if there are enough spares. */
    synchronized boolean add(TableOptions options, long pointer) {
        return ready.size() < SPARES_MAX && ready.add(new Spare(options.ofBegin(), pointer));
    }

    /** Records the commit of a transaction that could have used a spare. */
    synchronized void noteCommit(TableOptions options, boolean usedSpare) {
        if (committedAt.size() >= OPTIONS_MAX) {
            committedAt.clear();
        }
        committedAt.put(options.ofBegin(), Time.now());
        if (usedSpare) {
            pause /= 2;
        }
    }

    /** Records that the begin or the commit of a spare has failed. */
    synchronized void noteMiss() {
        pause = Math.clamp(4L * pause, PAUSE_MIN, PAUSE_MAX);
        skips = pause;
    }

    /** Removes the spares that are too old at this moment, and returns their pointers. */
    synchronized List<Long> removeExpired(long moment) {
        List<Long> pointers = new ArrayList<>();
        while (!ready.isEmpty() && nextExpiry() <= moment) {
            pointers.add(ready.remove().pointer);
        }
        return pointers;
    }

    synchronized long nextExpiry() {
        return ready.isEmpty() ? Time.NEVER : ready.peek().arrivedAt + AGE;
    }

    /** For a connection that has ended, and with it its transactions. */
    synchronized void clear() {
        ready.clear();
    }
}
