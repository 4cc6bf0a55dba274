package seriatim;

import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;

/**
 * Back-to-back transactions of one thread or task. Each commit also begins the next transaction,
 * which saves a round trip.
 *
 * <p>A transaction sees the chain's earlier commits. Its snapshot and its lifetime date from the
 * previous commit, if that was less than a second ago. An error always concerns the caller's own
 * transaction: if the early begin fails, the next one begins as usual.
 */
public final class Chain implements AutoCloseable {
    /**
     * The age at which a spare is replaced: its snapshot grows stale, and its lifetime is running.
     */
    private static final long SPARE_AGE_MAX = Time.SECOND;

    private final Client client;
    private final TransactionOptions options;
    private final AtomicReference<Spare> kept = new AtomicReference<>();

    /** The highest commit number of the chain, whose transactions may overlap. */
    private final AtomicLong mustSee = new AtomicLong();

    private volatile boolean closed;

    /** A transaction that is begun together with a commit, for the caller's next begin. */
    final class Spare {
        private final BeginCall call =
                new BeginCall(client.engine(), client.timeout(), options, true);
        private final long staleAt = Time.now() + options.atMostHalfLifetime(SPARE_AGE_MAX);

        void commitEnded(Decision commit) {
            if (commit.error() != null) {
                discard(this);
                return;
            }
            discard(kept.getAndSet(this));
            if (closed) {
                discard(kept.getAndSet(null));
            }
        }

        /** The transaction, if it has begun by now. If it begins later, it is aborted. */
        private BeginCall.Begun take() {
            call.cancel();
            return call.error() == null ? call.result() : null;
        }

        /** It lacks the commit if that succeeded only when it was resent. */
        private boolean isUsable() {
            return call.isDone()
                    && call.error() == null
                    && Time.now() < staleAt
                    && Long.compareUnsigned(call.result().view().csn(), mustSee.get()) >= 0;
        }
    }

    Chain(Client client, TransactionOptions options) {
        Arguments.require(
                !options.isLong() && !options.isDetached(),
                "the transactions of a chain cannot be long or detached");
        this.client = client;
        this.options = options;
    }

    /** The next transaction. It ends and fails as one from {@link Client#begin()} does. */
    public Transaction begin() {
        return beginning(options).await();
    }

    /** As {@link #begin}, without blocking. */
    public CompletableFuture<Transaction> beginAsync() {
        return beginning(options).start();
    }

    /** As {@link Client#run(TransactionFunction)}, in the chain's next transaction. */
    public <T, E extends Exception> T run(TransactionFunction<T, E> function) throws E {
        return client.attempts(options, function, this::beginning).run(function);
    }

    /** As {@link Client#runAsync(Function)}, in the chain's next transaction. */
    public <T> CompletableFuture<T> runAsync(
            Function<Transaction, ? extends CompletionStage<T>> function) {
        return new AsyncRun<T>(client.attempts(options, function, this::beginning), function)
                .start();
    }

    private Operation<Transaction> beginning(TransactionOptions wanted) {
        if (closed) {
            throw new IllegalStateException("the chain is closed");
        }
        Spare spare = kept.getAndSet(null);
        if (spare != null && wanted.queue() == null && spare.isUsable()) {
            return client.beginning(spare.call, wanted, this);
        }
        discard(spare);
        return client.beginning(
                new BeginCall(client.engine(), client.timeout(), wanted, false), wanted, this);
    }

    /** Makes this commit begin the next transaction. Null if the chain is closed. */
    Spare follow(Decision commit) {
        if (closed) {
            return null;
        }
        Spare spare = new Spare();
        commit.followWith(spare.call);
        return spare;
    }

    /** A record has no commit number yet, so no spare from before it can be checked. */
    void committed(OptionalLong csn) {
        if (csn.isPresent()) {
            mustSee.accumulateAndGet(csn.getAsLong(), Session::max);
        } else {
            discard(kept.getAndSet(null));
        }
    }

    private void discard(Spare spare) {
        BeginCall.Begun begun = spare == null ? null : spare.take();
        if (begun != null) {
            client.engine().abortUnused(begun.pointer(), begun.lifetime());
        }
    }

    /** Aborts the transaction that the last commit began. It never throws. */
    @Override
    public void close() {
        closing().ifPresent(Operation::await);
    }

    /** As {@link #close}, without blocking. */
    public CompletableFuture<Void> closeAsync() {
        return closing()
                .map(Operation::start)
                .orElseGet(() -> CompletableFuture.completedFuture(null));
    }

    private Optional<Operation<Void>> closing() {
        closed = true;
        return Optional.ofNullable(kept.getAndSet(null))
                .map(Spare::take)
                .map(begun ->
                        new EndCall(
                                client.engine(),
                                client.timeout(),
                                begun.pointer(),
                                begun.lifetime()))
                .map(abort -> new Operation<>(abort.noWritesRemain(), () -> null));
    }
}
