package seriatim;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Lets few threads of an unbounded pool run a burst of tasks, where the pool alone would start one
 * for each. A worker calls for the next one before it runs a task, so no task waits for another.
 */
final class Relay implements Executor {
    private final Executor pool;
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();

    /** A worker has been called for, and has not started yet. */
    private final AtomicBoolean called = new AtomicBoolean();

    Relay(Executor pool) {
        this.pool = pool;
    }

    @Override
    public void execute(Runnable task) {
        tasks.add(task);
        callWorker();
    }

    private void callWorker() {
        if (!tasks.isEmpty() && called.compareAndSet(false, true)) {
            try {
                pool.execute(this::work);
            } catch (OutOfMemoryError e) {
                called.set(false); // The tasks stay for a running worker, or for the next call.
                Log.warn("cannot start a thread for callbacks", e);
            }
        }
    }

    private void work() {
        called.set(false);
        for (Runnable task = tasks.poll(); task != null; task = tasks.poll()) {
            callWorker();
            task.run();
            Thread.interrupted(); // It must not cancel the calls of the next task.
        }
    }
}
