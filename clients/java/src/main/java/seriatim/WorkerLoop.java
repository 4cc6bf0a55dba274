package seriatim;

import java.util.concurrent.ThreadLocalRandom;

/** One call of {@link Tables#work}: see "Job queues" in formats/wire/TABLES.md. */
final class WorkerLoop<T> {
    private static final int NONE_DUE = 0;
    private static final int GIVEN_UP = 2;
    private static final long PAUSE_MIN = 50 * Time.MILLISECOND;
    private static final long PAUSE_MAX = 500 * Time.MILLISECOND;

    private final Engine engine;
    private final TableRunner runner;
    private final long timeout;
    private final String queue;
    private final JobFunction<T> perform;
    private final SaveFunction<? super T> save;
    private final WorkerOptions options;
    private final Encoder leaseAction;

    /** Whether the latest Lease has failed. An outage is logged only once. */
    private boolean failing;

    /** The result of a Lease. */
    private static final class Lease {
        /** Null if no job is due. */
        private final Job job;

        private final boolean isGivenUp;

        Lease(Decoder in) {
            int state = in.u8();
            if (state > GIVEN_UP) {
                throw Decoder.malformed("lease result " + state);
            }
            job = state == NONE_DUE ? null : new Job(in);
            isGivenUp = state == GIVEN_UP;
        }
    }

    WorkerLoop(
            Engine engine,
            TableRunner runner,
            long timeout,
            String queue,
            JobFunction<T> perform,
            SaveFunction<? super T> save,
            WorkerOptions options) {
        this.engine = engine;
        this.runner = runner;
        this.timeout = timeout;
        this.queue = queue;
        this.perform = perform;
        this.save = save;
        this.options = options;
        leaseAction = new Encoder().u8(StepCall.LEASE).sized(Arguments.table(queue));
        leaseAction.varint(options.leaseMillis()).varint(options.attempts());
    }

    /** Returns when the worker is idle, or the client is closed. */
    void run() {
        if (engine.isClosed()) {
            throw UnavailableException.closed();
        }
        long idleAt = Time.now() + options.idleNanos();
        while (!engine.isClosed()) {
            Lease lease = tryLease();
            if (lease == null) {
                pause(Time.NEVER);
            } else if (lease.job != null) {
                handle(lease);
                idleAt = Time.now() + options.idleNanos();
            } else if (Time.now() < idleAt) {
                pause(idleAt);
            } else {
                return;
            }
        }
    }

    /** Returns null after a failure that the worker outlasts, or if the client is closed. */
    private Lease tryLease() {
        TableOptions transaction =
                TableOptions.defaults().withIndependent(options.transaction().isIndependent());
        TableFunction<Lease, RuntimeException> function =
                tx -> tx.hosted().writeAtServer(leaseAction, Lease::new);
        try {
            Lease lease = transact(transaction, function, function);
            failing = false;
            return lease;
        } catch (SeriatimException e) {
            if (engine.isClosed()) {
                return null;
            }
            if (!isSetback(e)) {
                throw e;
            }
            if (!failing) {
                Log.warn("a worker cannot lease a job of " + queueName() + ", and keeps trying", e);
            }
            failing = true;
            return null;
        }
    }

    /** Whether a later Lease may succeed although the program and its rights stay the same. */
    private static boolean isSetback(SeriatimException error) {
        return error instanceof UnavailableException
                || error instanceof UnknownOutcomeException
                || error instanceof ConflictException
                || error instanceof LostException
                || error instanceof StoreException
                || error instanceof ServerException && error.retryable();
    }

    private void handle(Lease lease) {
        Job job = lease.job;
        if (lease.isGivenUp) {
            String moved = " is given up after %d attempts: find it in the table \"%s.failed\"";
            Log.warn(name(job) + String.format(moved, job.attempt(), Text.printable(queue)), null);
            return;
        }
        try {
            T result = perform.perform(job);
            if (!transact(options.transaction(), save, tx -> finish(tx, job, result))) {
                Log.warn(
                        name(job)
                                + " has outlasted its lease and is taken over, so this worker saves"
                                + " nothing: raise the lease with WorkerOptions.withLease",
                        null);
            }
        } catch (InterruptedException e) {
            throw CancelledException.afterInterrupt();
        } catch (Exception e) {
            // Interruptible I/O reports an interrupt with exceptions of its own.
            if (Thread.currentThread().isInterrupted()) {
                throw e instanceof CancelledException
                        ? (CancelledException) e
                        : new CancelledException();
            }
            Log.warn(
                    name(job)
                            + " has failed in attempt "
                            + job.attempt()
                            + ", and is due again after its lease if it is still in the queue",
                    e);
        }
    }

    /** Returns false if another worker has taken the job over, which has changed its key. */
    private boolean finish(TableTransaction tx, Job job, T result) throws Exception {
        if (tx.getBytes(queue, job.key()).isEmpty()) {
            return false;
        }
        save.save(tx.delete(queue, job.key()), result);
        return true;
    }

    /**
     * The server learns hot keys for each site. All workers share this class's functions, so the
     * site comes from the queue and from {@code origin}, the function that chooses the keys.
     */
    private <R, E extends Exception> R transact(
            TableOptions transaction, Object origin, TableFunction<R, E> function) throws E {
        int site = origin.getClass().hashCode() ^ queue.hashCode();
        return runner.run(timeout, transaction, site, function, false).result();
    }

    /** The pause is random, so that the workers of a queue do not ask at the same moment. */
    private void pause(long latestEnd) {
        long pause = ThreadLocalRandom.current().nextLong(PAUSE_MIN, PAUSE_MAX);
        engine.awaitClose(Math.min(pause, latestEnd - Time.now()));
    }

    private String name(Job job) {
        return "the job " + Text.printable(job.id()) + " of " + queueName();
    }

    private String queueName() {
        return "the queue \"" + Text.printable(queue) + "\"";
    }
}
