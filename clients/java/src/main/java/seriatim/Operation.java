package seriatim;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * A call with the work before and after it, which may run the user's code. The blocking API does
 * that work on the caller's thread, and the asynchronous API on the executor.
 */
final class Operation<T> {
    private final Call<?> call;
    private final Supplier<T> after;
    private Runnable before;
    private Consumer<T> ifUnwanted;

    /** {@code after} makes the result once the call has ended, or its caller has left a cleanup. */
    Operation(Call<?> call, Supplier<T> after) {
        this.call = call;
        this.after = after;
    }

    static <T> Operation<T> of(Call<T> call) {
        return new Operation<>(call, call::result);
    }

    /**
     * Runs before the call is sent. If it ends the call or throws, nothing is sent, unless the call
     * is a cleanup.
     */
    Operation<T> preparedBy(Runnable work) {
        before = work;
        return this;
    }

    /** Disposes of a result that arrives just as its future is cancelled. */
    Operation<T> ifUnwanted(Consumer<T> dispose) {
        ifUnwanted = dispose;
        return this;
    }

    /** Sends the call only after a pause. */
    Operation<T> delayedBy(long pause) {
        call.delay(pause);
        return this;
    }

    T await() {
        Thread caller = Thread.currentThread();
        if (caller.isInterrupted()) {
            leave();
        }
        prepare();
        if (caller.isInterrupted()) {
            leave();
        }
        try {
            call.await();
        } finally {
            leave();
        }
        return after.get();
    }

    /** A future that is cancelled, or otherwise completed by its holder, ends the call. */
    CompletableFuture<T> start() {
        CompletableFuture<T> future = new CompletableFuture<>();
        future.whenComplete((_, _) -> leave());
        Executor executor = call.engine().executor();
        try {
            if (before == null) {
                submitFor(future, executor);
            } else {
                executor.execute(() -> prepareAndSubmit(future, executor));
            }
        } catch (Error e) {
            leave();
            throw e;
        }
        return future;
    }

    private void prepareAndSubmit(CompletableFuture<T> future, Executor executor) {
        try {
            prepare();
            submitFor(future, executor);
        } catch (RuntimeException | Error e) {
            Threads.fail(future, e);
        }
    }

    private void submitFor(CompletableFuture<T> future, Executor executor) {
        AtomicBoolean told = new AtomicBoolean();
        Runnable completion =
                () -> {
                    if (!told.getAndSet(true)) {
                        complete(future);
                    }
                };
        // It may run twice: here, and again if an error interrupts it.
        Runnable listener = () -> executor.execute(completion);
        call.listen(listener);
        submit();
        if (call.isDone()) {
            listener.run();
        }
    }

    private void complete(CompletableFuture<T> future) {
        try {
            T result = after.get();
            if (!future.complete(result) && ifUnwanted != null) {
                ifUnwanted.accept(result);
            }
        } catch (RuntimeException | Error e) {
            Threads.fail(future, e);
        }
    }

    private void prepare() {
        if (before == null) {
            return;
        }
        try {
            before.run();
        } catch (RuntimeException | Error e) {
            leave();
            submit();
            throw e;
        }
    }

    private void submit() {
        if (!call.isDone()) {
            call.engine().submit(call);
        }
    }

    /** Ends the call, unless it is a cleanup. */
    void leave() {
        if (!call.isCleanup()) {
            call.cancel();
        }
    }
}
