package seriatim;

import java.io.Serializable;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;

/**
 * The state of a transaction, and its operations for the blocking and the asynchronous API.
 *
 * <p>The outcome is always read from the commit's own call, which exists before anything can be
 * sent. A cancellation at any point therefore leaves it right or unknown, and nothing is rolled
 * back while it is unknown.
 */
final class Lifecycle {
    private final Transaction tx;
    private final Engine engine;
    private final TransactionOptions options;
    private final Chain chain;
    private final long pointer;
    private final ChangeSet changes = new ChangeSet();
    private final Participants participants = new Participants();

    /**
     * Held while participants run. After a cancellation, a rollback must wait for the flush that is
     * still running.
     */
    private final ReentrantLock callbacks = new ReentrantLock();

    private final AtomicBoolean counted = new AtomicBoolean(true);
    private final AtomicBoolean ending = new AtomicBoolean();
    private volatile long timeout;
    private volatile long[] pointers;
    private volatile boolean pointerWasRead;
    private volatile boolean flushing;
    private volatile ParticipantException flushFailure;
    private volatile CheckpointCall checkpoint;
    private volatile Decision decision;
    private volatile Status settled;

    Lifecycle(
            Transaction tx,
            Engine engine,
            long timeout,
            TransactionOptions options,
            long pointer,
            Chain chain) {
        this.tx = tx;
        this.engine = engine;
        this.timeout = timeout;
        this.options = options;
        this.pointer = pointer;
        this.chain = chain;
        pointers = new long[] {pointer};
        engine.countOpen(1);
    }

    void setTimeout(long nanos) {
        timeout = nanos;
    }

    long[] handOutPointers() {
        pointerWasRead = true;
        return pointers;
    }

    boolean owns(long version) {
        for (long own : pointers) {
            if (own == version) {
                return true;
            }
        }
        return false;
    }

    ChangeSet changes() {
        return changes;
    }

    void declare(ChangeSet.Kind kind, long id, Serializable key) {
        checkOpen();
        if (kind == ChangeSet.Kind.ADD && options.isLong()) {
            throw new CommitRefusedException(
                    "a long transaction cannot add to a counter, because it has no conflict"
                            + " detection");
        }
        changes.declare(kind, id, key);
    }

    Participants openParticipants() {
        checkOpen();
        return participants;
    }

    Outcome outcome() {
        Status status = settled;
        Decision last = decision;
        Outcome known = last == null ? Outcome.NOT_COMMITTED : last.outcome();
        if (status == null
                || known == Outcome.COMMITTED
                || status.state() == Status.State.FORGOTTEN) {
            return known;
        }
        return status.state() == Status.State.RECORDED ? Outcome.COMMITTED : status.outcome();
    }

    OptionalLong csn() {
        Decision last = decision;
        if (last != null && !last.isRecord() && last.outcome() == Outcome.COMMITTED) {
            return OptionalLong.of(last.result());
        }
        return settled == null ? OptionalLong.empty() : settled.csn();
    }

    /** The error of the latest commit or record, or null. */
    SeriatimException refusal() {
        return decision == null ? null : decision.error();
    }

    /** Whether {@code run} has to commit. It throws a failure that the function has swallowed. */
    boolean needsCommit() {
        if (outcome() == Outcome.COMMITTED || ending.get() && outcome() == Outcome.NOT_COMMITTED) {
            return false;
        }
        if (flushFailure != null) {
            throw flushFailure;
        }
        if (refusal() != null && !decision.leftOpen()) {
            throw refusal().here();
        }
        return true;
    }

    private void checkOpen() {
        if (flushing) {
            return;
        }
        if (ending.get() || settled != null) {
            throw new IllegalStateException("the transaction has ended: begin a new one");
        }
        if (flushFailure != null) {
            throw new IllegalStateException(
                    "a participant failed to flush: close the transaction", flushFailure);
        }
        if (decision != null && !decision.leftOpen()) {
            throw new IllegalStateException(
                    "the commit has been sent: the transaction takes nothing more");
        }
    }

    private void checkIdle() {
        if (flushing || checkpoint != null && !checkpoint.isDone()) {
            throw new IllegalStateException("another call of the transaction is in progress");
        }
        checkOpen();
    }

    private void flushFor(Call<?> call, Runnable then) {
        callbacks.lock();
        try {
            if (call.isDone()) {
                return;
            }
            flushing = true;
            participants.flush(tx);
            then.run();
        } catch (ParticipantException e) {
            flushFailure = e;
            throw e;
        } catch (Error e) {
            flushFailure =
                    new ParticipantException(
                            "a participant failed to flush", new ExecutionException(e));
            throw e;
        } finally {
            flushing = false;
            callbacks.unlock();
        }
    }

    Operation<Long> checkpoint() {
        checkIdle();
        long[] before = pointers;
        CheckpointCall call = new CheckpointCall(engine, timeout, pointer, before.length);
        checkpoint = call;
        return new Operation<>(
                        call,
                        () -> {
                            long[] after = Arrays.copyOf(before, before.length + 1);
                            after[before.length] = call.result();
                            // After a cancellation, the transaction may have gone on to another
                            // checkpoint.
                            if (checkpoint == call) {
                                pointers = after;
                                pointerWasRead = true;
                                checkpoint = null;
                            }
                            return after[before.length];
                        })
                .preparedBy(() -> flushFor(call, () -> {}));
    }

    Operation<Long> commit() {
        return decide(null, csn -> csn);
    }

    Operation<Batch> record(Map<String, byte[]> writes) {
        List<Batch.Part> parts = Batch.partsOf(writes);
        return decide(parts, version -> new Batch(pointer, version, parts));
    }

    private <T> Operation<T> decide(List<Batch.Part> parts, Function<Long, T> result) {
        checkIdle();
        Decision call = new Decision(engine, timeout, pointer, parts);
        // After a queued transaction the next one probably queues too, and could not use a spare.
        Chain.Spare spare =
                chain == null || parts != null || options.queue() != null
                        ? null
                        : chain.follow(call);
        decision = call;
        Operation<T> operation =
                new Operation<>(
                        call,
                        () -> {
                            if (spare != null) {
                                spare.commitEnded(call);
                            }
                            long value = call.result();
                            tellCommitted();
                            return result.apply(value);
                        });
        String objection = parts == null ? null : objectionToRecord(parts.size());
        if (objection != null) {
            engine.locked(() -> call.fail(new CommitRefusedException(objection)));
        } else if (participants.isEmpty()) {
            seal(call);
        } else {
            operation.preparedBy(() -> flushFor(call, () -> seal(call)));
        }
        return operation;
    }

    private String objectionToRecord(int stores) {
        if (pointers.length > 1) {
            return "a transaction with checkpoints cannot be recorded: its later versions would"
                    + " hide the batch's";
        }
        return stores == 0 || stores > Batch.PARTS_MAX
                ? "a batch must write to 1 to 64 stores, not " + stores
                : null;
    }

    private void seal(Decision call) {
        boolean checkpointInDoubt = checkpoint != null;
        call.seal(changes, pointers.length - 1, checkpointInDoubt);
    }

    private void tellCommitted() {
        uncount();
        if (participants.isEmpty() || decision != null && decision.isRecord()) {
            return;
        }
        callbacks.lock();
        try {
            participants.committed(tx);
        } finally {
            callbacks.unlock();
        }
    }

    private void uncount() {
        if (counted.getAndSet(false)) {
            engine.countOpen(-1);
        }
    }

    Operation<Status> settle() {
        cancelCalls();
        Call<Status> call = SimpleCall.about(engine, timeout, Op.SETTLE, pointer);
        return new Operation<>(
                call,
                () -> {
                    Status status = call.result();
                    if (settled == null || status.state() != Status.State.FORGOTTEN) {
                        settled = status;
                    }
                    if (outcome() == Outcome.COMMITTED) {
                        tellCommitted();
                    }
                    return status;
                });
    }

    private void cancelCalls() {
        CheckpointCall pending = checkpoint;
        if (pending != null) {
            pending.cancel();
        }
        if (decision != null) {
            decision.cancel();
        }
    }

    /** Claims the right to end a transaction that is known not to commit. */
    private boolean claimEnd() {
        cancelCalls();
        uncount();
        return outcome() == Outcome.NOT_COMMITTED && !ending.getAndSet(true);
    }

    private void requireEnd() {
        if (!claimEnd()) {
            throw new IllegalStateException(
                    outcome() == Outcome.UNKNOWN
                            ? "the transaction may have committed: settle it"
                            : "the transaction has ended");
        }
    }

    /** Returns the first failure, or null. */
    private Exception rollBack() {
        callbacks.lock();
        try {
            return participants.rollBack(tx);
        } finally {
            callbacks.unlock();
        }
    }

    private static <T> T resultOfCleanup(Call<T> call) {
        if (!call.isDone()) {
            throw new CancelledException();
        }
        return call.result();
    }

    Operation<Status> abort() {
        requireEnd();
        EndCall call = new EndCall(engine, timeout, pointer);
        AtomicReference<Exception> failure = new AtomicReference<>();
        return new Operation<>(
                        call,
                        () -> {
                            if (failure.get() != null) {
                                throw new ParticipantException(
                                        "a rollback failed, so the transaction becomes invalid",
                                        failure.get());
                            }
                            settled = resultOfCleanup(call);
                            return settled;
                        })
                .preparedBy(
                        () -> {
                            failure.set(rollBack());
                            if (failure.get() == null) {
                                call.noWritesRemain();
                            }
                        });
    }

    Operation<Boolean> invalidate() {
        requireEnd();
        Call<Boolean> call =
                new SimpleCall<>(
                                engine,
                                timeout,
                                Op.INVALIDATE,
                                new Encoder().u64(pointer),
                                Decoder::flag)
                        .asCleanup();
        return new Operation<>(call, () -> resultOfCleanup(call));
    }

    /** Null if there is nothing to do. */
    Operation<Void> close() {
        if (!claimEnd()) {
            return null;
        }
        EndCall call = new EndCall(engine, timeout, pointer);
        return new Operation<Void>(
                        call,
                        () -> {
                            if (call.error() != null) {
                                Log.debug(
                                        "cannot end " + this + ", so it will expire", call.error());
                            }
                            return null;
                        })
                .preparedBy(
                        () -> {
                            callbacks.lock();
                            try {
                                // Read first: a rollback that only looks at the pointer has written
                                // nothing.
                                boolean wroteNothing = options.isDeferred() || !pointerWasRead;
                                boolean undone = rollBack() == null && !participants.isEmpty();
                                if (undone || wroteNothing) {
                                    call.noWritesRemain();
                                }
                            } finally {
                                callbacks.unlock();
                            }
                        });
    }

    @Override
    public String toString() {
        return "transaction " + Long.toUnsignedString(pointer);
    }
}
