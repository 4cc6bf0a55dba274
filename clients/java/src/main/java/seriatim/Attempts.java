package seriatim;

import java.util.Objects;
import java.util.concurrent.Executor;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;

/** The attempts of one {@code run}: whether to try again, after which pause, and in which queue. */
final class Attempts {
    static final long GIVE_UP = -1;

    private final Engine engine;
    private final HotKeys hotKeys;
    private final Class<?> function;
    private final TransactionOptions options;
    private final Function<TransactionOptions, Operation<Transaction>> begin;
    private Long queue;
    private int failures;

    Attempts(
            Engine engine,
            HotKeys hotKeys,
            Class<?> function,
            TransactionOptions options,
            Function<TransactionOptions, Operation<Transaction>> begin) {
        this.engine = engine;
        this.hotKeys = hotKeys;
        this.function = function;
        this.options = Objects.requireNonNull(options, "options");
        this.begin = begin;
        queue = hotKeys.queueFor(function);
    }

    /** After an {@link UnavailableException}, the client has already retried until the deadline. */
    static boolean mayRetry(SeriatimException error) {
        return error.retryable() && !(error instanceof UnavailableException);
    }

    <T, E extends Exception> T run(TransactionFunction<T, E> work) throws E {
        while (true) {
            Transaction attempt = null;
            try {
                attempt = next().await();
                T result = runOnce(attempt, work);
                succeeded(attempt);
                return result;
            } catch (SeriatimException e) {
                long pause = failed(attempt, e);
                if (pause == GIVE_UP) {
                    throw reported(attempt, e);
                }
                sleep(pause);
            }
        }
    }

    private static <T, E extends Exception> T runOnce(
            Transaction tx, TransactionFunction<T, E> work) throws E {
        T result;
        tx.lifecycle().noteCaller();
        try (tx) {
            try {
                result = work.apply(tx);
            } catch (Exception e) {
                tx.lifecycle().functionFailed(e);
                throw e;
            }
            if (tx.lifecycle().needsCommit()) {
                tx.commit();
            }
        } catch (Exception e) {
            checkReads(tx, e);
            throw e;
        }
        checkReads(tx, null);
        return result;
    }

    private static void checkReads(Transaction tx, Exception error) {
        SeriatimException tooOld = tx.lifecycle().staleReads(error);
        if (tooOld != null) {
            throw tooOld;
        }
    }

    /** The error for the caller, who takes its outcome for that of {@code tx}. */
    static SeriatimException reported(Transaction tx, SeriatimException error) {
        if (tx == null || error.isCopyOf(tx.lifecycle().refusal())) {
            return error;
        }
        Outcome outcome = tx.outcome();
        if (outcome == Outcome.UNKNOWN) {
            return Decision.inDoubt(tx.id(), error);
        }
        return outcome == Outcome.NOT_COMMITTED && error.outcome() == outcome
                ? error
                : new FunctionException(outcome, error);
    }

    /** An interrupt ends the pause, and then cancels the next begin. */
    private static void sleep(long nanos) {
        long until = Time.now() + nanos;
        while (Time.now() < until && !Thread.currentThread().isInterrupted()) {
            LockSupport.parkNanos(until - Time.now());
        }
    }

    Executor executor() {
        return engine.options().executor();
    }

    Operation<Transaction> next() {
        if (options.queue() != null) {
            queue = options.queue();
        }
        return begin.apply(queue == null ? options : options.withQueueId(queue));
    }

    void succeeded(Transaction tx) {
        if (tx.outcome() == Outcome.COMMITTED) {
            hotKeys.committed(function, tx.lifecycle().changes());
        }
    }

    /**
     * The pause before the next attempt, or {@link #GIVE_UP}. {@code tx} is null if the begin
     * failed.
     */
    long failed(Transaction tx, SeriatimException error) {
        SeriatimException refusal = tx == null ? null : tx.lifecycle().refusal();
        Long lost = null;
        if (refusal instanceof ConflictException && engine.session().server().hasQueues()) {
            lost = ((ConflictException) refusal).changeId();
            hotKeys.conflicted(function, lost);
        }
        if (failures >= options.retries()
                || !mayRetry(error)
                || tx != null && tx.outcome() != Outcome.NOT_COMMITTED) {
            return GIVE_UP;
        }
        // A queued attempt loses only to transactions outside the queue, and a pause still helps
        // against those.
        boolean joinsQueue = queue == null && lost != null;
        queue = lost;
        long pause = Time.pause(failures++);
        return joinsQueue ? 0 : pause;
    }
}
