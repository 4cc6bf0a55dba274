package seriatim;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * The running workers of one client, and the daemon threads that they share. The threads start on
 * demand and end when they are idle, because a job may need them after the client's close.
 */
final class Workers {
    private static final long KEEP_ALIVE_SECONDS = 2;

    private final ThreadPoolExecutor pool;
    private final ScheduledThreadPoolExecutor timer;

    // The monitor guards both.
    private final Set<WorkerLoop<?>> running = new HashSet<>();
    private boolean areStopped;

    Workers(Threads threads) {
        pool =
                new ThreadPoolExecutor(
                        0,
                        Integer.MAX_VALUE,
                        KEEP_ALIVE_SECONDS,
                        TimeUnit.SECONDS,
                        new SynchronousQueue<>(),
                        task -> threads.daemon("seriatim-worker", task));
        timer = new ScheduledThreadPoolExecutor(1, task -> threads.daemon("seriatim-leases", task));
        timer.setRemoveOnCancelPolicy(true);
        timer.setKeepAliveTime(KEEP_ALIVE_SECONDS, TimeUnit.SECONDS);
        timer.allowCoreThreadTimeOut(true);
    }

    /** Runs a task that may block. */
    void execute(Runnable task) {
        pool.execute(task);
    }

    /** Runs a task that does not block, at a moment. */
    Future<?> schedule(Runnable task, long moment) {
        return timer.schedule(task, moment - Time.now(), TimeUnit.NANOSECONDS);
    }

    /** Returns when the worker has ended, and at once if the workers are stopped. */
    void run(WorkerLoop<?> worker) {
        synchronized (this) {
            if (areStopped) {
                return;
            }
            running.add(worker);
        }
        try {
            worker.run();
        } finally {
            synchronized (this) {
                running.remove(worker);
            }
        }
    }

    void stop() {
        synchronized (this) {
            areStopped = true;
        }
        current().forEach(WorkerLoop::stop);
    }

    /** Returns whether the workers that run now have all ended by the deadline. */
    boolean await(long deadline) {
        try {
            for (WorkerLoop<?> worker : current()) {
                if (!worker.awaitEnd(deadline)) {
                    return false;
                }
            }
            return true;
        } catch (InterruptedException _) {
            throw CancelledException.afterInterrupt();
        }
    }

    private synchronized List<WorkerLoop<?>> current() {
        return new ArrayList<>(running);
    }
}
