package seriatim;

import java.io.IOException;
import java.io.Serializable;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import java.util.regex.Pattern;

/**
 * The state of a transaction, and its operations for the blocking and the asynchronous API.
 *
 * <p>The outcome is always read from the commit's own call, which exists before anything can be
 * sent. A cancellation at any point therefore leaves it right or unknown, and nothing is rolled
 * back while it is unknown.
 *
 * <p>The monitor makes each change atomic with its check, because the stages of an asynchronous
 * function can overlap. Nothing waits or runs the user's code while it is held.
 */
final class Lifecycle {
    /** Drivers have their own types for a timeout, so names and messages count. */
    private static final Pattern TIMEOUT = Pattern.compile("(?i)timeout|timed out|deadline");

    private final Transaction tx;
    private final Engine engine;
    private final TransactionOptions options;
    private final Chain chain;
    private final long pointer;
    private final Lifetime lifetime;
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
    private volatile boolean aborted;

    /** A caller got the pointer to write under. */
    private volatile boolean handedOut;

    /** The pointer was read, and no commit has declared the writes complete. */
    private volatile boolean writing;

    /** A write may still arrive, whatever the rollbacks report. */
    private volatile boolean inFlight;

    /** The last thread that ran its function, enlisted or took the pointer. Under the monitor. */
    private Thread caller;

    /** There were several since the last commit, and nothing shows when another has finished. */
    private boolean shared;

    /** The participants are learning the outcome. */
    private volatile boolean telling;

    /** Its reads may have missed cleaned versions. */
    private volatile boolean stale;

    private volatile boolean triedRecord;
    private volatile RuntimeException badRecord;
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
            BeginCall.Begun begun,
            Chain chain) {
        this.tx = tx;
        this.engine = engine;
        this.timeout = timeout;
        this.options = options;
        pointer = begun.pointer();
        lifetime = begun.lifetime();
        this.chain = chain;
        pointers = new long[] {pointer};
        engine.countOpen(1);
    }

    void setTimeout(long nanos) {
        timeout = nanos;
    }

    /**
     * After its end, a write under these pointers could become visible unchecked. A participant
     * that learns the outcome may list them in any thread.
     */
    synchronized long[] handOutPointers(boolean toWrite) {
        boolean stray = toWrite && !callbacks.isHeldByCurrentThread();
        if (isOpen()) {
            lifetime.checkDeadline();
            if (flushing) {
                checkNotDeferred();
            }
            writing |= !flushing;
            handedOut = true;
            noteCaller();
        } else if (telling && outcome() == Outcome.NOT_COMMITTED) {
            inFlight |= stray && !options.isDeferred(); // Somebody writes during the rollback.
        } else if ((!telling || stray) && !needsPointersAfterCommit()) {
            throw new IllegalStateException(
                    "the transaction is over and takes no more writes: name it by id()");
        }
        handOutId();
        return pointers;
    }

    synchronized void noteCaller() {
        if (!flushing) {
            shared |= caller != null && caller != Thread.currentThread();
            caller = Thread.currentThread();
        }
    }

    /** If this process died, the server would abort, and a flushed write would be visible. */
    private void checkNotDeferred() {
        if (options.isDeferred()) {
            throw new CommitRefusedException(
                    "a deferred transaction must not write in a flush: begin it without"
                            + " withDeferred, or do not call writePointer()");
        }
    }

    /** To remove its writes after a refusal, or to apply its batch. */
    private boolean needsPointersAfterCommit() {
        if (outcome() == Outcome.NOT_COMMITTED) {
            return !ending.get() && (decision == null || decision.isDone());
        }
        return decision != null && decision.isRecord();
    }

    private boolean isOpen() {
        Decision last = decision;
        return flushing && !aborted
                || !ending.get() && settled == null && (last == null || last.leftOpen());
    }

    boolean isSnapshotExpired() {
        return lifetime.isAged() && (!isOpen() || lifetime.isExpired());
    }

    /**
     * Precedes an end without a commit. Past the snapshot age, only an open transaction has kept
     * its versions.
     */
    private void noteStaleReads() {
        if (!lifetime.isAged()) {
            return;
        }
        try {
            Status.State state = askStatus().state();
            stale = state != Status.State.OPEN && state != Status.State.REFUSED;
        } catch (SeriatimException _) {
            stale = true;
        }
    }

    private Status askStatus() {
        return Operation.of(SimpleCall.about(engine, timeout, Op.STATUS, pointer)).await();
    }

    /** What replaces the result or the error of a function once it is closed, or null. */
    SnapshotTooOldException staleReads(Throwable error) {
        if (!stale
                || outcome() != Outcome.NOT_COMMITTED
                || error instanceof SeriatimException
                || error instanceof Error
                || isCancellation(error)) {
            return null;
        }
        SnapshotTooOldException tooOld =
                new SnapshotTooOldException(
                        this
                                + " outlived the snapshot age and did not stay open, so its reads"
                                + " may be wrong: run it again");
        if (error != null) {
            tooOld.addSuppressed(error);
        }
        return tooOld;
    }

    private static boolean isCancellation(Throwable error) {
        return error instanceof InterruptedException || error instanceof CancellationException;
    }

    /** A function that has stopped waiting for a store may have left a write under way. */
    void functionFailed(Throwable error) {
        Throwable cause = error;
        for (int depth = 0; cause != null && depth < SeriatimException.CAUSES_MAX; depth++) {
            if (isCancellation(cause)
                    || cause instanceof IOException
                    || !(cause instanceof SeriatimException)
                            && TIMEOUT.matcher(cause.toString()).find()) {
                noteCutOff();
            }
            cause = cause.getCause();
        }
    }

    synchronized void noteCutOff() {
        inFlight |= writing && !options.isDeferred();
    }

    synchronized long handOutId() {
        // A rollback that only looks at the pointer has written nothing.
        pointerWasRead |= flushing || !callbacks.isHeldByCurrentThread();
        return pointer;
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

    synchronized void declare(ChangeSet.Kind kind, long id, Serializable key) {
        checkChangeable();
        if (kind == ChangeSet.Kind.ADD && options.isLong()) {
            throw new CommitRefusedException(
                    "a long transaction cannot add to a counter, because it has no conflict"
                            + " detection");
        }
        changes.declare(kind, id, key);
    }

    void enlist(Participant participant) {
        String store = participant.storeName();
        synchronized (this) {
            checkChangeable();
            participants.enlist(participant);
            noteCaller();
        }
        if (store != null || participant instanceof Participants.Undo) {
            engine.stores().ensure(engine, timeout, store); // It may write at once.
        }
    }

    private void checkChangeable() {
        inFlight |= telling; // Somebody still writes, during the rollback.
        checkOpen();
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

    /**
     * Whether {@code run} has to commit after a function with this result. It throws a failure that
     * the function has swallowed.
     */
    boolean needsCommit(Object result) {
        if (decision != null) {
            decision.cancel(); // The function may have returned without waiting for it.
        }
        if (outcome() == Outcome.COMMITTED || ending.get() && outcome() == Outcome.NOT_COMMITTED) {
            return false;
        }
        if (flushFailure != null) {
            throw flushFailure;
        }
        if (refusal() != null && (decision.isRecord() || !decision.leftOpen())) {
            throw refusal().here();
        }
        if (triedRecord) {
            throw new IllegalStateException(
                    "the record failed, and a commit would lack its writes", badRecord);
        }
        try {
            Arguments.requireNoFuture(result, "wait for it, or make it the stage of runAsync");
        } catch (IllegalArgumentException e) {
            noteCutOff(); // The future may still be writing.
            throw e;
        }
        return true;
    }

    private void checkOpen() {
        if (flushing && !aborted) {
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
            int index = 0;
            while (hasMoreToFlush(call, index)) {
                flush(index++, call == decision && decision.isRecord());
            }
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

    private void flush(int index, boolean forRecord) {
        Participant participant = participants.get(index);
        if (participant instanceof Participants.Undo) {
            engine.stores().ensure(engine, timeout, null);
            return;
        }
        lifetime.checkDeadline();
        if (handedOut && !forRecord) {
            checkNotDeferred();
        }
        engine.stores().ensure(engine, timeout, participant.storeName());
        lifetime.checkDeadline(); // The registration has taken time.
        participants.flush(index, tx);
    }

    /** A flush may enlist another participant, or end the transaction. */
    private synchronized boolean hasMoreToFlush(Call<?> call, int index) {
        flushing = index < participants.size() && !call.isDone();
        return flushing;
    }

    synchronized Operation<Long> checkpoint() {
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
                                writing = true;
                                handedOut = true;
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
        triedRecord = true;
        List<Batch.Part> parts;
        try {
            parts = Batch.partsOf(writes);
        } catch (RuntimeException e) {
            badRecord = e;
            throw e;
        }
        return decide(parts, version -> new Batch(pointer, version, parts));
    }

    private <T> Operation<T> decide(List<Batch.Part> parts, Function<Long, T> result) {
        Decision call = new Decision(engine, timeout, pointer, parts);
        synchronized (this) {
            checkIdle();
            decision = call;
            writing = false;
            shared = false;
        }
        // After a queued transaction the next one probably queues too, and could not use a spare.
        Chain.Spare spare =
                chain == null || parts != null || options.queue() != null
                        ? null
                        : chain.follow(call);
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

    private synchronized void seal(Decision call) {
        boolean checkpointInDoubt = checkpoint != null;
        call.seal(changes, pointers.length - 1, checkpointInDoubt);
    }

    private void tellCommitted() {
        uncount();
        if (chain != null) {
            chain.committed(csn());
        }
        if (participants.isEmpty() || decision != null && decision.isRecord()) {
            return;
        }
        callbacks.lock();
        try {
            telling = true;
            participants.committed(tx);
        } finally {
            telling = false;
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
                    if (call.error() != null && outcome() != Outcome.NOT_COMMITTED) {
                        throw Decision.inDoubt(pointer, call.error());
                    }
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
        synchronized (this) {
            if (shared) {
                noteCutOff();
            }
            return outcome() == Outcome.NOT_COMMITTED && !ending.getAndSet(true);
        }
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
            telling = true;
            return participants.rollBack(tx);
        } finally {
            telling = false;
            callbacks.unlock();
        }
    }

    private synchronized void chooseAbort(EndCall call, boolean undone) {
        boolean unwritten = options.isDeferred() && participants.isEmpty() || !pointerWasRead;
        if (!inFlight && flushFailure == null && (undone || unwritten)) {
            aborted = true;
            call.noWritesRemain();
        }
    }

    /** With {@code vouched}, the caller has removed the writes that no participant covers. */
    Operation<Status> abort(boolean vouched) {
        requireEnd();
        if (!vouched && Thread.currentThread().isInterrupted()) {
            noteCutOff();
        }
        EndCall call = new EndCall(engine, timeout, pointer, lifetime);
        AtomicReference<Exception> failure = new AtomicReference<>();
        return new Operation<>(
                        call,
                        () -> {
                            if (failure.get() != null) {
                                throw new ParticipantException(
                                        "a rollback failed, so the transaction becomes invalid",
                                        failure.get());
                            }
                            Status status = call.status();
                            settled = status == null ? askStatus() : status;
                            return settled;
                        })
                .preparedBy(() -> {
                    failure.set(rollBack());
                    if (failure.get() == null) {
                        chooseAbort(call, vouched || !participants.isEmpty());
                    }
                    noteStaleReads();
                });
    }

    Operation<Boolean> invalidate() {
        requireEnd();
        EndCall call = new EndCall(engine, timeout, pointer, lifetime);
        return new Operation<>(call, call::wasOpen).preparedBy(this::noteStaleReads);
    }

    /** Null if there is nothing to do. */
    Operation<Void> close() {
        if (!claimEnd()) {
            return null;
        }
        if (Thread.currentThread().isInterrupted()) {
            noteCutOff();
        }
        EndCall call = new EndCall(engine, timeout, pointer, lifetime);
        return new Operation<Void>(
                        call,
                        () -> {
                            if (call.error() != null) {
                                Log.debug("cannot end " + this + " yet", call.error());
                            }
                            return null;
                        })
                .preparedBy(() -> {
                    chooseAbort(call, rollBack() == null && !participants.isEmpty());
                    noteStaleReads();
                });
    }

    @Override
    public String toString() {
        return "transaction " + Long.toUnsignedString(pointer);
    }
}
