package seriatim;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;

/**
 * The threads of one client. None keeps the JVM alive, and all have the context class loader of the
 * thread that created the client.
 */
final class Threads {
    /** The pause before work that failed for lack of memory is tried again. */
    static final long BREATHER = 10 * Time.MILLISECOND;

    private final ClassLoader loader = Thread.currentThread().getContextClassLoader();

    /**
     * Unbounded, because participants block: with a limit, they could wait for a reply that needs a
     * thread.
     */
    private final ThreadPoolExecutor pool =
            new ThreadPoolExecutor(
                    0,
                    Integer.MAX_VALUE,
                    1,
                    TimeUnit.MINUTES,
                    new SynchronousQueue<>(),
                    task -> daemon("seriatim-callback", task));

    private final Relay callbacks = new Relay(pool);

    /** Hands a task to a user's executor, which may run it directly, block, or refuse it. */
    private static final class Handover extends AtomicBoolean implements Runnable {
        private static final long serialVersionUID = 1L;

        private final transient Runnable task;

        Handover(Runnable task) {
            this.task = task;
        }

        void offerTo(Executor executor) {
            try {
                executor.execute(this);
            } catch (RejectedExecutionException | OutOfMemoryError _) {
                run();
            }
        }

        /** Only once: an executor that has failed may have queued it all the same. */
        @Override
        public void run() {
            if (!getAndSet(true)) {
                task.run();
            }
        }
    }

    Thread daemon(String name, Runnable task) {
        Thread thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        thread.setContextClassLoader(loader);
        return thread;
    }

    Relay callbacks() {
        return callbacks;
    }

    /** Where the user's code runs. {@code own} is the user's executor, or null. */
    Executor executor(Executor own) {
        if (own == null) {
            return callbacks;
        }
        return task -> {
            Handover handover = new Handover(task);
            callbacks.execute(() -> handover.offerTo(own));
        };
    }

    /** Ends each thread once it is idle. The futures of a closed client must still complete. */
    void close() {
        pool.setKeepAliveTime(1, TimeUnit.NANOSECONDS);
    }

    /** Fails a future and runs its remaining dependents, as soon as there is memory for that. */
    static void fail(CompletableFuture<?> future, Throwable error) {
        while (true) {
            try {
                future.completeExceptionally(error);
                return;
            } catch (OutOfMemoryError _) {
                LockSupport.parkNanos(BREATHER);
            }
        }
    }
}
