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
    private final Runnable worker = this::work;
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();

    /** A worker has been called for, and has not started yet. */
    private final AtomicBoolean called = new AtomicBoolean();

    /** The last call for a worker failed. */
    private volatile boolean stalled;

    Relay(Executor pool) {
        this.pool = pool;
    }

    @Override
    public void execute(Runnable task) {
        tasks.add(task);
        callWorker();
    }

    /** Calls for a worker again, if there was no memory or no thread for the last one. */
    void resume() {
        if (stalled) {
            callWorker();
        }
    }

    private void callWorker() {
        if (!tasks.isEmpty() && called.compareAndSet(false, true)) {
            try {
                pool.execute(worker);
            } catch (VirtualMachineError e) {
                boolean known = stalled;
                stalled = true;
                called.set(false);
                if (!known && e instanceof OutOfMemoryError) {
                    Log.warn("cannot start a thread for callbacks", e);
                }
            }
        }
    }

    private void work() {
        stalled = false;
        called.set(false);
        for (Runnable task = tasks.poll(); task != null; task = tasks.poll()) {
            try {
                callWorker();
            } finally {
                task.run();
            }
            Thread.interrupted(); // It must not cancel the calls of the next task.
        }
    }
}
