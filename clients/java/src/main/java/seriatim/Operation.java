package seriatim;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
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

    T await() {
        Thread caller = Thread.currentThread();
        call.listen(() -> LockSupport.unpark(caller));
        if (caller.isInterrupted()) {
            leave();
        }
        prepare();
        if (caller.isInterrupted()) {
            leave();
        }
        submit();
        while (!call.isDone() && !caller.isInterrupted()) {
            LockSupport.park(this);
        }
        leave();
        return after.get();
    }

    /** A future that is cancelled, or otherwise completed by its holder, ends the call. */
    CompletableFuture<T> start() {
        CompletableFuture<T> future = new CompletableFuture<>();
        future.whenComplete((result, error) -> leave());
        Executor executor = call.engine().options().executor();
        if (before == null) {
            submitFor(future, executor);
        } else {
            executor.execute(
                    () -> {
                        try {
                            prepare();
                            submitFor(future, executor);
                        } catch (RuntimeException | Error e) {
                            future.completeExceptionally(e);
                        }
                    });
        }
        return future;
    }

    private void submitFor(CompletableFuture<T> future, Executor executor) {
        AtomicBoolean told = new AtomicBoolean();
        Runnable listener =
                () -> {
                    if (!told.getAndSet(true)) {
                        executor.execute(() -> complete(future));
                    }
                };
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
            future.completeExceptionally(e);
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

    private void leave() {
        if (!call.isCleanup()) {
            call.cancel();
        }
    }
}
