package seriatim;

import java.util.Objects;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.function.BiConsumer;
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
    private volatile Transaction open;

    AsyncRun(Attempts attempts, Function<Transaction, ? extends CompletionStage<T>> function) {
        this.attempts = attempts;
        this.function = function;
    }

    CompletableFuture<T> start() {
        attempt();
        result.whenComplete((_, _) -> cancelCurrent());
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

    /** No error of a step may go unseen: the result would never complete. */
    private <R> void then(CompletionStage<R> stage, BiConsumer<R, Throwable> step) {
        stage.whenComplete((value, error) -> {
            try {
                step.accept(value, error);
            } catch (RuntimeException | Error e) {
                abandon(e);
            }
        });
    }

    private void abandon(Throwable error) {
        Threads.fail(result, error);
        Transaction tx = open;
        if (tx != null) {
            tx.lifecycle().noteCutOff(); // The function may still be writing.
            tx.closeAsync();
        }
    }

    private void attempt() {
        then(
                cancellable(attempts::next),
                (tx, error) -> {
                    open = tx;
                    attempts.executor().execute(() -> begun(tx, error));
                });
    }

    private void begun(Transaction tx, Throwable error) {
        try {
            if (error != null) {
                failed(null, error);
            } else if (result.isDone()) {
                tx.closeAsync();
            } else {
                attempts.begun();
                work(tx);
            }
        } catch (RuntimeException | Error e) {
            abandon(e);
        }
    }

    /**
     * The function's stage is awaited even after a cancellation: a rollback must not overtake its
     * writes.
     */
    private void work(Transaction tx) {
        tx.lifecycle().noteCaller();
        CompletionStage<T> stage;
        try {
            stage = Objects.requireNonNull(function.apply(tx), "the function's stage");
        } catch (Exception | Error e) {
            close(tx, null, e);
            return;
        }
        then(
                stage,
                (value, error) -> {
                    if (error != null) {
                        close(tx, null, error);
                    } else {
                        then(commit(tx, value), (_, refusal) -> close(tx, value, refusal));
                    }
                });
    }

    private void close(Transaction tx, T value, Throwable error) {
        tx.lifecycle().functionFailed(error);
        then(tx.closeAsync(), (_, _) -> ended(tx, value, error));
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

    private CompletableFuture<Long> commit(Transaction tx, T value) {
        try {
            return tx.lifecycle().needsCommit(value)
                    ? cancellable(tx.lifecycle()::commit)
                    : CompletableFuture.completedFuture(null);
        } catch (RuntimeException e) {
            return CompletableFuture.failedFuture(e);
        }
    }

    private static Throwable unwrapped(Throwable failure) {
        return failure instanceof CompletionException && failure.getCause() != null
                ? failure.getCause()
                : failure;
    }

    private void failed(Transaction tx, Throwable failure) {
        Throwable error = unwrapped(failure);
        if (attempts.retriesAfter(tx, error)) {
            attempt();
        } else {
            result.completeExceptionally(
                    error instanceof SeriatimException own ? Attempts.reported(tx, own) : error);
        }
    }
}
