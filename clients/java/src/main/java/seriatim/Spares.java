package seriatim;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * Transactions that a commit begins, for a later transaction that only writes: see "Spares" in
 * formats/wire/TABLES.md. The engine calls it under its own lock, so it never calls the engine
 * while it holds its monitor.
 */
final class Spares {
    static final long AGE = 100 * Time.MILLISECOND;

    private static final long LIFETIME_MILLIS_MIN = 1000;
    private static final long LIFETIME_MILLIS_MAX = 30_000;
    private static final int SPARES_MAX = 4096;
    private static final int OPTIONS_MAX = 64;
    private static final int PAUSE_MIN = 4;
    private static final int PAUSE_MAX = 4096;

    /** For each set of options, oldest first. */
    private final Map<String, ArrayDeque<Spare>> ready = new HashMap<>();

    private int count;

    /** The time of the last commit with each set of options. */
    private final Map<String, Long> committedAt = new HashMap<>();

    /** The length of the next pause follows from it. */
    private int pause;

    /** The number of transactions that the current pause has left. */
    private int skips;

    private record Spare(long pointer, long expiresAt) {}

    /**
     * How one transaction commits.
     *
     * @param pointer the spare to commit in, or 0
     * @param wantsNext whether the commit should ask for the next spare
     */
    record Plan(long pointer, boolean wantsNext) {
        static final Plan NONE = new Plan(0, false);
    }

    static boolean suit(TableOptions options) {
        long millis = options.lifetimeMillis();
        return millis == 0 || LIFETIME_MILLIS_MIN <= millis && millis <= LIFETIME_MILLIS_MAX;
    }

    /** Takes the newest spare with these options, if there is one. */
    synchronized Plan take(TableOptions options) {
        if (skips > 0) {
            skips--;
            return Plan.NONE;
        }
        String wanted = options.ofBegin();
        long now = Time.now();
        ArrayDeque<Spare> spares = ready.get(wanted);
        if (spares != null && !spares.isEmpty() && spares.getLast().expiresAt > now) {
            count--;
            return new Plan(spares.removeLast().pointer, count < SPARES_MAX);
        }
        long oldest = now - AGE;
        return new Plan(0, count < SPARES_MAX && committedAt.getOrDefault(wanted, oldest) > oldest);
    }

    /** Returns when the spare expires. */
    synchronized long add(TableOptions options, long pointer) {
        Spare spare = new Spare(pointer, Time.now() + AGE);
        ready.computeIfAbsent(options.ofBegin(), _ -> new ArrayDeque<>()).add(spare);
        count++;
        return spare.expiresAt;
    }

    /** Records the commit or the failed condition of a transaction that could have used a spare. */
    synchronized void noteCommit(TableOptions options, boolean usedSpare) {
        if (committedAt.size() >= OPTIONS_MAX) {
            committedAt.clear();
        }
        committedAt.put(options.ofBegin(), Time.now());
        if (usedSpare) {
            pause /= 2;
        }
    }

    /** Records that the commit of a spare has failed. */
    synchronized void noteMiss() {
        pause = Math.clamp(4L * pause, PAUSE_MIN, PAUSE_MAX);
        skips = pause;
    }

    /** Removes the spares that are too old at this moment, and returns their pointers. */
    synchronized List<Long> removeExpired(long moment) {
        List<Long> pointers = new ArrayList<>();
        for (ArrayDeque<Spare> spares : ready.values()) {
            while (!spares.isEmpty() && spares.getFirst().expiresAt <= moment) {
                pointers.add(spares.removeFirst().pointer);
            }
        }
        ready.values().removeIf(ArrayDeque::isEmpty);
        count -= pointers.size();
        return pointers;
    }

    synchronized long nextExpiry() {
        long next = Time.NEVER;
        for (ArrayDeque<Spare> spares : ready.values()) {
            if (!spares.isEmpty()) {
                next = Math.min(next, spares.getFirst().expiresAt);
            }
        }
        return next;
    }

    /** For a connection that has ended, and with it its transactions. */
    synchronized void clear() {
        ready.clear();
        count = 0;
    }
}
