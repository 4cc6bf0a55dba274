package seriatim;

import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.Future;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * One attempt at a job, from its Take to its report: the steps 2 to 4 of "What a worker does" in
 * formats/wire/JOBS.md.
 *
 * <p>The thread of its place performs and reports, and the timer renews and watches the time limit.
 * The monitor guards all fields that change, so an interrupt can only hit the program's function.
 */
final class HeldJob<T> {
    private static final long RENEWAL_MIN = 10 * Time.MILLISECOND;
    private static final long RENEWAL_RETRY = 250 * Time.MILLISECOND;
    private static final int RUNS_AGAIN = 1;
    private static final int GIVEN_UP = 2;

    /** The server keeps 4 KiB. */
    private static final int ERROR_CHARS_MAX = 4096;

    private final WorkerLoop<T> worker;
    private final Workers workers;
    private final WorkPlan<T> plan;
    private final Job job;
    private final long renewalInterval;

    /** The job's only timer, which is due at the earlier of the next two moments. */
    private Future<?> timer;

    private long renewAt = Time.NEVER;
    private long limitAt = Time.NEVER;
    private boolean isRenewing = true;

    /** The thread that is inside the program's function, or null. */
    private Thread inside;

    private boolean isPerformed;

    /** A Renew has found that the job no longer exists. */
    private boolean isGone;

    /** Set once the program's function has exceeded its time limit. */
    private TimeoutException overdue;

    /** A request that removes the job may have succeeded without a reply. */
    private volatile boolean mayBeFinished;

    /** Unwinds a thread whose place has gone to another thread. */
    static final class Abandoned extends RuntimeException {
        private static final long serialVersionUID = 1L;

        Abandoned() {
            super("the worker has left this call behind at its time limit", null, false, false);
        }
    }

    /** A step that can be repeated. Its result is empty if no server or no store has answered. */
    private interface Step<R> {
        Optional<R> tryWith(TableRunner runner) throws Exception;
    }

    HeldJob(WorkerLoop<T> worker, Workers workers, WorkPlan<T> plan, Job job) {
        this.worker = worker;
        this.workers = workers;
        this.plan = plan;
        this.job = job;
        renewalInterval = Math.max(RENEWAL_MIN, plan.options().leaseNanos() / 3);
    }

    /** Performs the job, and reports the outcome. It throws only {@link Abandoned}. */
    void run() {
        synchronized (this) {
            renewAt = Time.now() + renewalInterval;
        }
        try {
            T result = within(plan.options().timeLimitNanos(), () -> plan.perform().perform(job));
            synchronized (this) {
                isPerformed = true;
            }
            finish(result);
        } catch (Abandoned e) {
            throw e;
        } catch (Exception e) {
            report(e);
        } catch (Error e) {
            worker.stopWith(e);
            fail(e);
        } finally {
            synchronized (this) {
                isRenewing = false;
                setTimer();
            }
        }
    }

    private void report(Exception error) {
        worker.noteInterrupt();
        boolean isCancelled = worker.hasCancelledJobs();
        synchronized (this) {
            if (isGone) {
                return;
            }
            isCancelled &= !isPerformed;
        }
        if (isCancelled) {
            release();
        } else {
            fail(error);
        }
    }

    /** Calls a function of the program, which the timer may give up after the limit. */
    private <R> R within(long limit, Callable<R> function) throws Exception {
        synchronized (this) {
            inside = Thread.currentThread();
            limitAt = overdue == null ? Time.now() + limit : Time.NEVER;
            setTimer();
        }
        if (worker.wasInterrupted()) {
            interruptPerform(); // The interrupt may have come before this thread was inside.
        }
        try {
            return function.call();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw e;
        } finally {
            leaveFunction();
        }
    }

    private synchronized void leaveFunction() {
        inside = null;
        limitAt = Time.NEVER;
        if (overdue != null && plan.options().needsThreads()) {
            throw new Abandoned();
        }
    }

    /** Tells {@code perform} to stop, unless it runs on the caller's thread. */
    synchronized void interruptPerform() {
        if (inside != null && !isPerformed && plan.options().needsThreads()) {
            inside.interrupt();
        }
    }

    private void setTimer() {
        if (timer != null) {
            timer.cancel(false);
        }
        long dueAt = Math.min(isRenewing ? renewAt : Time.NEVER, limitAt);
        timer = dueAt == Time.NEVER ? null : workers.schedule(this::onTimer, dueAt);
    }

    private synchronized void onTimer() {
        if (Time.now() >= limitAt) {
            giveUpFunction();
        } else if (isRenewing && Time.now() >= renewAt) {
            renewAt = Time.NEVER;
            workers.execute(this::renew);
        }
        setTimer();
    }

    private void giveUpFunction() {
        String problem =
                isPerformed
                        ? "save has exceeded its time limit, and outlasted its transaction"
                        : "perform has exceeded its time limit of "
                                + plan.options().timeLimitNanos() / Time.MILLISECOND
                                + " ms";
        overdue = new TimeoutException(problem + ": make it end sooner");
        overdue.setStackTrace(inside.getStackTrace()); // Shows where it hangs.
        isRenewing = false;
        limitAt = Time.NEVER;
        if (plan.options().needsThreads()) {
            inside.interrupt();
            worker.takeOverFrom(this);
        } else {
            workers.execute(this::failAsOverdue);
        }
    }

    /** Reports the failure of a function that is still running. */
    void failAsOverdue() {
        TimeoutException error;
        synchronized (this) {
            error = overdue;
        }
        if (!plan.options().needsThreads()) {
            Log.warn(
                    this
                            + " blocks its worker beyond the default time limit: with"
                            + " WorkerOptions.withTimeLimit, the worker would take the next job",
                    null);
        }
        fail(error);
    }

    private void renew() {
        long sentAt = Time.now();
        Consumer<Encoder> lease = out -> out.varint(plan.options().leaseMillis());
        Optional<Boolean> exists;
        try {
            exists = ask(worker.runner(), WorkerCall.RENEW, lease, Decoder::flag);
        } catch (SeriatimException _) {
            exists = Optional.empty();
        }
        synchronized (this) {
            if (exists.isEmpty()) {
                renewAt = Time.now() + Math.min(RENEWAL_RETRY, renewalInterval);
            } else if (exists.get()) {
                renewAt = sentAt + renewalInterval;
            } else {
                isGone = true;
                interruptPerform();
            }
            setTimer();
        }
    }

    /** Removes the job, and saves its result. Throws if the attempt has failed. */
    private void finish(T result) throws Exception {
        if (plan.save() == null) {
            outlastOutage(runner -> ask(runner, WorkerCall.COMPLETE, _ -> {}, Decoder::flag));
        } else if (!outlastOutage(runner -> save(runner, result)).orElse(true) && !mayBeFinished) {
            Log.warn(
                    this
                            + " was cancelled, or another worker has finished it, so this result is"
                            + " dropped",
                    null);
        }
    }

    /** The result is false if the job no longer exists. */
    private Optional<Boolean> save(TableRunner runner, T result) throws Exception {
        TableOptions options = plan.options().transaction();
        // A save that hangs would keep its job for ever, although its transaction has long ended.
        long limit = Math.max(plan.options().timeLimitNanos(), options.lifetimeNanos());
        AtomicReference<HostedTransaction> latest = new AtomicReference<>();
        TableFunction<Boolean, Exception> function =
                tx -> {
                    latest.set(tx.hosted());
                    if (!tx.hosted().changeJob(StepCall.FINISH, plan.queue(), job.receipt())) {
                        return false;
                    }
                    return within(
                            limit,
                            () -> {
                                plan.save().save(tx, result);
                                return true;
                            });
                };
        try {
            return Optional.of(
                    runner.run(plan.timeout(), options, plan.site(), function, false).result());
        } catch (Abandoned e) {
            throw e;
        } catch (Exception e) {
            // An error of the same class from another client says nothing about this transaction.
            SeriatimException own = latest.get() == null ? null : latest.get().failure();
            boolean isCancelled = worker.noteInterrupt() && worker.wasInterrupted();
            if (isCancelled || WorkerCall.isOutage(own) || runner.engine().isClosed()) {
                return Optional.empty();
            }
            throw e;
        }
    }

    /** Gives the job back, so that the attempt does not count. */
    void release() {
        send(WorkerCall.RELEASE, _ -> {}, Decoder::flag);
    }

    private void fail(Throwable error) {
        Log.warn(this + " has failed in attempt " + job.attempt(), error);
        String text = textOf(error);
        Consumer<Encoder> fields = out -> plan.options().encodePolicy(out).text(text);
        if (send(WorkerCall.FAIL, fields, HeldJob::readIsGivenUp).orElse(false)) {
            String moved = " is given up after %d attempts: find it with Tables.failedJobs";
            Log.warn(this + String.format(moved, job.attempt()), null);
        }
    }

    private static boolean readIsGivenUp(Decoder in) {
        int result = in.u8();
        if (result == RUNS_AGAIN) {
            in.varint(); // the pause
        }
        return result == GIVEN_UP;
    }

    private static String textOf(Throwable error) {
        StringWriter text = new StringWriter();
        error.printStackTrace(new PrintWriter(text));
        return text.getBuffer().substring(0, Math.min(text.getBuffer().length(), ERROR_CHARS_MAX));
    }

    /** Sends a report. If the server refuses it, only the end of the lease remains. */
    private <R> Optional<R> send(
            int action, Consumer<Encoder> fields, Function<Decoder, R> reader) {
        try {
            return outlastOutage(runner -> ask(runner, action, fields, reader));
        } catch (Exception e) {
            return leaveToLease(e);
        }
    }

    /** Repeats a step until it has a result. A worker that stops tries for one more timeout. */
    private <R> Optional<R> outlastOutage(Step<R> step) throws Exception {
        long givesUpAt = Time.NEVER;
        while (true) {
            worker.noteInterrupt();
            if (worker.isStopping()) {
                givesUpAt = Math.min(givesUpAt, Time.now() + plan.timeout());
            }
            TableRunner runner = worker.runner();
            Optional<R> result = step.tryWith(runner);
            if (result.isPresent()) {
                return result;
            }
            mayBeFinished = true;
            if (runner == worker.runner()) {
                if (runner.engine().isClosed() || Time.now() >= givesUpAt) {
                    return leaveToLease(null);
                }
                worker.pause();
            }
        }
    }

    private <R> Optional<R> leaveToLease(Exception why) {
        Log.warn(
                "the worker cannot report on " + this + ", which may run again after its lease",
                why);
        return Optional.empty();
    }

    /** One request about this attempt. The result is empty if a later request may succeed. */
    private <R> Optional<R> ask(
            TableRunner runner, int action, Consumer<Encoder> fields, Function<Decoder, R> reader) {
        Consumer<Encoder> all = out -> fields.accept(out.sized(job.receipt()));
        try {
            return Optional.of(plan.call(runner.engine(), action, all, reader).perform());
        } catch (SeriatimException e) {
            if (e instanceof CancelledException || WorkerCall.isSetback(e)) {
                return Optional.empty();
            }
            throw e;
        }
    }

    @Override
    public String toString() {
        return "the job " + Text.printable(job.id()) + " of " + plan;
    }
}
