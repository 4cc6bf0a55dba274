package seriatim;

import java.security.SecureRandom;
import java.util.concurrent.atomic.AtomicLong;

/** Chooses the IDs of jobs: see "IDs and receipts" in formats/wire/JOBS.md. */
final class JobIds {
    private static final int TIME_SHIFT = 22;
    private static final int SPREAD_MASK = (1 << 21) - 1;
    private static final SecureRandom RANDOM = new SecureRandom();

    /** It only grows, so that the jobs of one millisecond run in the order of their calls. */
    private static final AtomicLong LAST_NUMBER = new AtomicLong();

    private JobIds() {}

    static String next() {
        long bits = random();
        long drawn = (System.currentTimeMillis() << TIME_SHIFT) + (bits & SPREAD_MASK);
        long number = LAST_NUMBER.updateAndGet(last -> Session.max(last + 1, drawn));
        return Long.toUnsignedString(number) + "-" + (bits >>> Integer.SIZE);
    }

    /** A number that the program cannot seed. */
    static long random() {
        return RANDOM.nextLong();
    }
}
