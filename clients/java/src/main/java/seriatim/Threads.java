package seriatim;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;

/** The client's threads. None of them keeps the JVM alive. */
final class Threads {
    /**
     * Unbounded, because participants block: with a limit, they could wait for a reply that needs a
     * thread.
     */
    static final Executor CALLBACKS =
            Executors.newCachedThreadPool(task -> daemon("seriatim-callback", task));

    private Threads() {}

    static Thread daemon(String name, Runnable task) {
        Thread thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }

    /**
     * Keeps a user's executor away from the I/O thread: it may run tasks directly, block, or refuse
     * them.
     */
    static Executor guard(Executor executor) {
        return task ->
                CALLBACKS.execute(
                        () -> {
                            try {
                                executor.execute(task);
                            } catch (RejectedExecutionException e) {
                                task.run();
                            }
                        });
    }
}
