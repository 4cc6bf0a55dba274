package seriatim;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/**
 * One call of {@link Tables#work}: it takes jobs, and ends when it is idle or told to stop. See
 * "What a worker does" in formats/wire/JOBS.md. A {@link HeldJob} handles each job.
 *
 * <p>A <i>place</i> takes and runs one job after another. The only place of a plain worker is the
 * caller's thread. Otherwise each place is a daemon thread, and the caller only waits.
 *
 * <p>The monitor guards all fields that change. No thread blocks or enters a job while it holds it.
 */
final class WorkerLoop<T> {
    private static final long PAUSE_MIN = 50 * Time.MILLISECOND;
    private static final long PAUSE_MAX = 500 * Time.MILLISECOND;

    private final Workers workers;
    private final TableRunner client;

    /** Whether the database outlasts the client, so that jobs are worth saving after a close. */
    private final boolean outlastsClient;

    private final WorkPlan<T> plan;
    private final Thread caller = Thread.currentThread();
    private final CountDownLatch stopping = new CountDownLatch(1);
    private final CountDownLatch ended = new CountDownLatch(1);

    /** The Takes with the current number. */
    private final Set<TakeCall> takes = new HashSet<>();

    private final Set<HeldJob<T>> jobs = new HashSet<>();
    private long number = JobIds.random();
    private int places;
    private long idleSince = Time.now();

    /** Whether the latest Take has failed. An outage is logged only once. */
    private boolean isFailing;

    private boolean wasInterrupted;

    /** What the call throws: a RuntimeException, an Error, or null. */
    private Throwable error;

    /** The connection for the jobs that outlast the client's close, or null. */
    private TableRunner reopened;

    WorkerLoop(Workers workers, TableRunner client, boolean outlastsClient, WorkPlan<T> plan) {
        this.workers = workers;
        this.client = client;
        this.outlastsClient = outlastsClient;
        this.plan = plan;
    }

    /** Returns when all places have ended. */
    void run() {
        noteInterrupt();
        if (plan.options().needsThreads()) {
            addPlace();
        } else {
            synchronized (this) {
                places++;
            }
            fillPlace(null);
        }
        while (ended.getCount() > 0) {
            try {
                ended.await();
            } catch (InterruptedException _) {
                interrupted();
            }
        }
        throwOutcome();
    }

    private synchronized void throwOutcome() {
        if (wasInterrupted) {
            caller.interrupt();
        }
        if (error instanceof Error) {
            throw (Error) error;
        } else if (wasInterrupted) {
            throw new CancelledException();
        } else if (error != null) {
            throw (RuntimeException) error;
        }
    }

    boolean awaitEnd(long deadline) throws InterruptedException {
        return ended.await(deadline - Time.now(), TimeUnit.NANOSECONDS);
    }

    /** Takes no further job. */
    synchronized void stop() {
        stopping.countDown();
        leave();
    }

    /** Stops the worker, whose call then throws. */
    synchronized void stopWith(Throwable thrown) {
        if (error == null) {
            error = thrown;
        }
        stop();
    }

    boolean isStopping() {
        return stopping.getCount() == 0;
    }

    synchronized boolean wasInterrupted() {
        return wasInterrupted;
    }

    /** Whether a failure of {@code perform} may come from the way in which the worker stops. */
    synchronized boolean hasCancelledJobs() {
        return wasInterrupted || client.engine().isClosed();
    }

    /** Clears the thread's interrupt flag, which would fail each request. Returns that flag. */
    boolean noteInterrupt() {
        boolean wasSet = Thread.interrupted();
        if (wasSet) {
            interrupted();
        }
        return wasSet;
    }

    /** Only an interrupt of the caller's thread stops the worker. */
    private void interrupted() {
        if (Thread.currentThread() != caller) {
            return;
        }
        List<HeldJob<T>> running;
        synchronized (this) {
            wasInterrupted = true;
            stop();
            running = new ArrayList<>(jobs);
        }
        running.forEach(HeldJob::interruptPerform);
    }

    /** The client's runner, or after its close one with a connection of its own. */
    synchronized TableRunner runner() {
        if (reopened == null && client.engine().isClosed() && outlastsClient && places > 0) {
            reopened = new TableRunner(client.engine().sibling());
        }
        return reopened == null ? client : reopened;
    }

    /** The pause is random, so that the workers do not all return to a server at one moment. */
    void pause() {
        long pause = ThreadLocalRandom.current().nextLong(PAUSE_MIN, PAUSE_MAX);
        try {
            // A stop ends the pause, but the retries that follow the stop still need pauses.
            (isStopping() ? ended : stopping).await(pause, TimeUnit.NANOSECONDS);
        } catch (InterruptedException _) {
            interrupted();
        }
    }

    /** Ends the waiting Takes. The server then refuses their number, so later Takes get another. */
    private synchronized void leave() {
        takes.forEach(TakeCall::withdraw);
        takes.removeIf(TakeCall::isDone);
        if (takes.isEmpty()) {
            return;
        }
        long left = number;
        List<TakeCall> waiting = new ArrayList<>(takes);
        takes.clear();
        number = JobIds.random();
        Engine engine = client.engine();
        engine.submit(plan.call(engine, WorkerCall.LEAVE, out -> out.u64(left), _ -> null));
        workers.schedule(() -> waiting.forEach(TakeCall::stopWaiting), Time.now() + plan.timeout());
    }

    private synchronized void addPlace() {
        workers.execute(() -> fillPlace(null));
        places++; // Only now, because the system may refuse the thread.
    }

    /** Gives the place of a job that has exceeded its time limit to another thread. */
    void takeOverFrom(HeldJob<T> overdue) {
        workers.execute(() -> fillPlace(overdue));
    }

    /** {@code overdue} is the job that the place's last thread is stuck in, or null. */
    private void fillPlace(HeldJob<T> overdue) {
        try {
            if (overdue != null) {
                overdue.failAsOverdue();
                noteEnd(overdue);
            }
            while (takeAndRun()) {
                noteInterrupt();
            }
        } catch (HeldJob.Abandoned _) {
            return;
        } catch (RuntimeException | Error e) {
            stopWith(e);
            dropPlace();
        }
        endIfEmpty();
    }

    /** Returns false once it has dropped the place. */
    private boolean takeAndRun() {
        TakeCall take;
        boolean wasAlone;
        synchronized (this) {
            if (isStopping() || client.engine().isClosed()) {
                dropPlace();
                return false;
            }
            wasAlone = places == 1;
            take = plan.take(client.engine(), number, Time.now() + Follower.waitUntil(idleAt()));
            takes.add(take);
        }
        Job job;
        try {
            job = awaitJob(take);
        } catch (SeriatimException e) {
            outlast(e);
            return true;
        }
        if (job == null) {
            return !dropPlaceIfIdle(wasAlone);
        }
        noteInterrupt();
        HeldJob<T> held = new HeldJob<>(this, workers, plan, job);
        if (admit(held)) {
            held.run();
            noteEnd(held);
        } else {
            held.release();
        }
        return true;
    }

    private Job awaitJob(TakeCall take) {
        try {
            return take.awaitJob(this::interrupted);
        } finally {
            synchronized (this) {
                takes.remove(take);
                isFailing &= take.error() != null;
            }
        }
    }

    /** Pauses after a failed Take, or throws its error if no later Take can succeed. */
    private void outlast(SeriatimException failure) {
        if (isStopping() || client.engine().isClosed()) {
            return;
        }
        if (!WorkerCall.isSetback(failure)) {
            throw failure;
        }
        boolean isFirst;
        synchronized (this) {
            isFirst = !isFailing;
            isFailing = true;
        }
        if (isFirst) {
            Log.warn("a worker cannot take a job of " + plan + ", and keeps trying", failure);
        }
        pause();
    }

    /** Returns false if the worker is stopping. The first job makes it add its other places. */
    private synchronized boolean admit(HeldJob<T> job) {
        if (isStopping()) {
            return false;
        }
        while (places < plan.options().concurrency()) {
            addPlace();
        }
        jobs.add(job);
        return true;
    }

    private synchronized void noteEnd(HeldJob<T> job) {
        jobs.remove(job);
        idleSince = Time.now();
    }

    private long idleAt() {
        return jobs.isEmpty() ? idleSince + plan.options().idleNanos() : Time.NEVER;
    }

    /**
     * Only a Take without others beside it proves that no job is due. So an idle worker drops its
     * places, and the last one asks again.
     */
    private synchronized boolean dropPlaceIfIdle(boolean wasAlone) {
        boolean drops = Time.now() >= idleAt() && (wasAlone || places > 1);
        if (drops) {
            dropPlace();
        }
        return drops;
    }

    private synchronized void dropPlace() {
        places--;
        leave();
    }

    private void endIfEmpty() {
        TableRunner last;
        synchronized (this) {
            if (places > 0) {
                return;
            }
            last = reopened;
        }
        if (last != null) {
            last.engine().close();
        }
        ended.countDown();
    }
}
