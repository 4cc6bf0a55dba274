package seriatim;

import java.util.HashSet;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.Executor;
import java.util.function.Function;

/** The attempts of one {@code run}: whether to try again, after which pause, and in which queue. */
final class Attempts {
    /** Failed attempts before one may reserve. */
    private static final int FAILURES_MIN = 3;

    private final Engine engine;
    private final HotKeys hotKeys;
    private final Class<?> function;
    private final TransactionOptions options;
    private final Function<TransactionOptions, Operation<Transaction>> begin;
    private Long queue;
    private Priority priority;
    private long begunAt;

    /**
     * The IDs of all its conflicts. They are reserved first, in case the change set is too large.
     */
    private Set<Long> allLost = Set.of();

    private int failures;
    private long pause;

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
    static boolean mayRetry(Throwable failure) {
        SeriatimException error = SeriatimException.within(failure);
        return error != null && error.retryable() && !(error instanceof UnavailableException);
    }

    <T, E extends Exception> T run(TransactionFunction<T, E> work) throws E {
        while (true) {
            Transaction attempt = null;
            try {
                attempt = next().await();
                begun();
                T result = runOnce(attempt, work);
                succeeded(attempt);
                return result;
            } catch (SeriatimException e) {
                if (!retriesAfter(attempt, e)) {
                    throw reported(attempt, e);
                }
            } catch (Exception e) {
                if (!retriesAfter(attempt, e)) {
                    throw e;
                }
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
            if (tx.lifecycle().needsCommit(result)) {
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

    Executor executor() {
        return engine.executor();
    }

    Operation<Transaction> next() {
        if (options.queue() != null) {
            queue = options.queue();
        }
        if (queue != null && priority == null) {
            priority = new Priority(Time.now(), false);
        }
        return begin.apply(queue == null ? options : options.withPriority(queue, priority))
                .delayedBy(pause);
    }

    void begun() {
        if (queue != null) {
            begunAt = Time.now();
        }
    }

    void succeeded(Transaction tx) {
        if (tx.outcome() == Outcome.COMMITTED) {
            hotKeys.committed(function, tx.lifecycle().changes());
        }
    }

    /** Whether another attempt follows. {@code tx} is null if the begin failed. */
    boolean retriesAfter(Transaction tx, Throwable error) {
        if (tx == null && isStillQueued(SeriatimException.within(error))) {
            pause = 0;
            return true;
        }
        SeriatimException refusal = tx == null ? null : tx.lifecycle().refusal();
        Long lost = null;
        if (refusal instanceof ConflictException conflict) {
            lost = conflict.changeId();
            hotKeys.conflicted(function, lost);
            allLost = new HashSet<>(allLost);
            allLost.add(lost);
        }
        if (failures >= options.retries()
                || !mayRetry(error)
                || tx != null && tx.outcome() != Outcome.NOT_COMMITTED) {
            return false;
        }
        Priority last = priority;
        if (last != null || lost != null) {
            boolean queuesForLost =
                    lost != null && (options.queue() == null || lost.equals(options.queue()));
            boolean isReader = queuesForLost && tx.lifecycle().changes().onlyReads(lost);
            priority = new Priority(last == null ? Time.now() : last.since(), isReader);
        }
        if (queue != null && lost != null && !last.reserves() && failures + 1 >= FAILURES_MIN) {
            // The queue did not help: the winner is outside it, or the lease was too short.
            priority = priority.reserving(allLost, tx.lifecycle().changes(), Time.now() - begunAt);
        }
        boolean joinsQueue = queue == null && lost != null;
        queue = lost;
        pause = joinsQueue ? 0 : Time.pause(failures);
        failures++;
        return true;
    }

    private static boolean isStillQueued(SeriatimException error) {
        return error instanceof ServerException answer
                && answer.code() == ServerException.STILL_QUEUED;
    }
}
