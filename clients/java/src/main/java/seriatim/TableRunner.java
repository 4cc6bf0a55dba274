package seriatim;

import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import java.util.function.Function;

/** Makes the attempts of transactions on one database. All views of a {@link Tables} share it. */
final class TableRunner {
    private final Engine engine;
    private final AtomicLong runs = new AtomicLong();
    private final Nesting nesting;

    TableRunner(Engine engine) {
        this.engine = engine;
        nesting = new Nesting(engine.session().server().sequencerId());
    }

    Engine engine() {
        return engine;
    }

    Nesting nesting() {
        return nesting;
    }

    /** A number for the attempts of one run. */
    long newRun() {
        return runs.incrementAndGet();
    }

    /** Runs a function until an attempt commits, or a limit is reached. */
    <T, E extends Exception> Done<T> run(
            long timeout, TableOptions options, TableFunction<T, E> function, boolean wantsPosition)
            throws E {
        return run(timeout, options, function.getClass().hashCode(), function, wantsPosition);
    }

    /** The same, for a function whose class does not stand for its place in the program. */
    <T, E extends Exception> Done<T> run(
            long timeout,
            TableOptions options,
            int site,
            TableFunction<T, E> function,
            boolean wantsPosition)
            throws E {
        TableFunction<T, E> guarded = transaction -> nesting.call(function, transaction);
        long run = newRun();
        Retries retries = new Retries(options, timeout);
        while (true) {
            HostedTransaction tx = begin(timeout, options, retries, run, site);
            T result;
            try {
                result = attempt(tx, guarded, retries.attempt() > 1, wantsPosition);
            } catch (Throwable e) {
                tx.close();
                boolean again = retries.allowAnotherAfter(tx.sourceOf(e), tx.wasSlow());
                report(options, retries.attempt(), tx, e, again);
                if (!again) {
                    retries.giveUp(e);
                    throw e;
                }
                retries.awaitNext();
                continue;
            }
            report(options, retries.attempt(), tx, null, false);
            return new Done<>(result, tx.position(), tx.pointer(), retries.attempt());
        }
    }

    /**
     * Repeats work that only reads, which is no run for the listener. Closes the transaction of
     * each attempt that fails.
     */
    <T> T read(long timeout, TableOptions options, Function<HostedTransaction, T> work) {
        Retries retries = new Retries(options, timeout);
        while (true) {
            HostedTransaction tx = begin(timeout, options, retries, 0, 0);
            try {
                return work.apply(tx);
            } catch (RuntimeException | Error e) {
                tx.close();
                if (!retries.allowAnotherAfter(tx.sourceOf(e), false)) {
                    retries.giveUp(e);
                    throw e;
                }
                retries.awaitNext();
            }
        }
    }

    private HostedTransaction begin(
            long timeout, TableOptions options, Retries retries, long run, int site) {
        if (engine.isClosed()) {
            throw UnavailableException.closed();
        }
        long deadline = retries.deadline();
        return new HostedTransaction(
                engine, timeout, deadline, options.endingBy(deadline), run, site);
    }

    /**
     * Calls the function, commits, and closes the transaction unless that fails. The function has
     * to make each call of the program's code through {@link Nesting#call}.
     */
    <T, E extends Exception> T attempt(
            HostedTransaction tx,
            TableFunction<T, E> function,
            boolean isRetry,
            boolean wantsPosition)
            throws E {
        tx.claimIfKeyed();
        try {
            T result = call(tx, function);
            Arguments.requireNoFuture(result, "wait for it in the function");
            tx.commit(isRetry, wantsPosition);
            tx.close();
            return result;
        } catch (Exception e) {
            tx.checkClaim(e);
            throw e;
        }
    }

    private static <T, E extends Exception> T call(
            HostedTransaction tx, TableFunction<T, E> function) throws E {
        try {
            return function.apply(new TableTransaction(tx));
        } catch (SeriatimException e) {
            throw statesForeignOutcome(e, tx) ? new FunctionException(Outcome.NOT_COMMITTED, e) : e;
        } finally {
            tx.noteEndOfFunction();
        }
    }

    /**
     * Whether an error of the function says that another transaction has committed, or may have.
     * The caller of the run would take that for the outcome of this transaction.
     */
    private static boolean statesForeignOutcome(SeriatimException error, HostedTransaction tx) {
        if (error instanceof AlreadyCommittedException) {
            return tx.sourceOf(error) == null;
        }
        return error.outcome() != Outcome.NOT_COMMITTED;
    }

    /** Tells the listener of an attempt whose transaction is closed. */
    void report(
            TableOptions options,
            int number,
            HostedTransaction tx,
            Throwable error,
            boolean willRetry) {
        Consumer<TableAttempt> listener = engine.options().attemptListener();
        if (listener == null) {
            return;
        }
        String label = options.label().isEmpty() ? engine.options().label() : options.label();
        try {
            listener.accept(new TableAttempt(label, number, tx, error, willRetry));
        } catch (Throwable e) {
            // Even an Error must not make a committed transaction look failed.
            Log.warn("the listener for attempts has failed", e);
        }
    }
}
