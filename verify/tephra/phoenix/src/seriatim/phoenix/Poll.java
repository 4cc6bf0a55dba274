package seriatim.phoenix;

import static org.junit.Assert.assertTrue;

import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;

/** Waiting for conditions that other processes do not signal. */
final class Poll {
    private Poll() {}

    /** Returns when the condition holds. Fails after 60 s. */
    static void until(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(60);
        while (!condition.call()) {
            assertTrue("timed out waiting until " + what, System.nanoTime() < deadline);
            Thread.sleep(50);
        }
    }
}
