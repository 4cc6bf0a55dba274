package seriatim;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * The loop of {@link Attempts#run} as a series of futures. Cancelling the result cancels the begin
 * or commit in progress.
 */
final class AsyncRun<T> {
    private final Attempts attempts;
    private final Function<Transaction, ? extends CompletionStage<T>> function;
    private final CompletableFuture<T> result = new CompletableFuture<>();
    private volatile CompletableFuture<?> current;

    AsyncRun(Attempts attempts, Function<Transaction, ? extends CompletionStage<T>> function) {
        this.attempts = attempts;
        this.function = function;
    }

    CompletableFuture<T> start() {
        attempt();
        result.whenComplete((value, error) -> cancelCurrent());
        return result;
    }

    private void cancelCurrent() {
        CompletableFuture<?> step = current;
        if (step != null) {
            step.cancel(false);
        }
    }

    private <R> CompletableFuture<R> cancellable(Supplier<Operation<R>> step) {
        if (result.isDone()) {
            return CompletableFuture.failedFuture(new CancellationException());
        }
        CompletableFuture<R> future;
        try {
            Operation<R> operation = step.get();
            // A caller who has cancelled meanwhile may have seen that nothing was committed.
            if (result.isDone()) {
                operation.leave();
            }
            future = operation.start();
        } catch (RuntimeException e) {
            return CompletableFuture.failedFuture(e);
        }
        current = future;
        if (result.isDone()) {
            future.cancel(false);
        }
        return future;
    }

    private void attempt() {
        cancellable(attempts::next)
                .whenCompleteAsync(
                        (tx, error) -> {
                            if (error != null) {
                                failed(null, error);
                            } else if (result.isDone()) {
                                tx.closeAsync();
                            } else {
                                work(tx);
                            }
                        },
                        attempts.executor());
    }

    /**
     * The function's stage is awaited even after a cancellation: a rollback must not overtake its
     * writes.
     */
    private void work(Transaction tx) {
        tx.lifecycle().noteCaller();
        CompletableFuture.completedFuture(tx)
                .<T>thenCompose(function::apply)
                .thenCompose(value -> commit(tx).thenApply(csn -> value))
                .whenComplete(
                        (value, error) -> {
                            tx.lifecycle().functionFailed(error);
                            tx.closeAsync()
                                    .whenComplete((closed, unused) -> ended(tx, value, error));
                        });
    }

    private void ended(Transaction tx, T value, Throwable error) {
        SeriatimException tooOld = tx.lifecycle().staleReads(unwrapped(error));
        if (tooOld != null) {
            failed(tx, tooOld);
        } else if (error == null) {
            attempts.succeeded(tx);
            result.complete(value);
        } else {
            failed(tx, error);
        }
    }

    private CompletableFuture<Long> commit(Transaction tx) {
        return tx.lifecycle().needsCommit()
                ? cancellable(tx.lifecycle()::commit)
                : CompletableFuture.completedFuture(null);
    }

    private static Throwable unwrapped(Throwable failure) {
        return failure instanceof CompletionException && failure.getCause() != null
                ? failure.getCause()
                : failure;
    }

    private void failed(Transaction tx, Throwable failure) {
        Throwable error = unwrapped(failure);
        long pause =
                error instanceof SeriatimException
                        ? attempts.failed(tx, (SeriatimException) error)
                        : Attempts.GIVE_UP;
        if (pause == Attempts.GIVE_UP) {
            result.completeExceptionally(
                    error instanceof SeriatimException
                            ? Attempts.reported(tx, (SeriatimException) error)
                            : error);
        } else {
            CompletableFuture.delayedExecutor(pause, TimeUnit.NANOSECONDS, attempts.executor())
                    .execute(this::attempt);
        }
    }
}
