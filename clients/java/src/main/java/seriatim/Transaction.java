package seriatim;

import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;

/**
 * A transaction. Write to your stores under its {@link #writePointer}, declare the keys, and {@link
 * #commit}. Always {@link #close} it, which never commits.
 *
 * <p>Threads may declare keys and enlist at the same time. Let each other call finish before the
 * next. Declaring a key or committing after its end throws {@link IllegalStateException}. A text
 * key counts as its UTF-8.
 */
public final class Transaction implements AutoCloseable {
    private final Lifecycle lifecycle;
    private final Snapshot snapshot;

    Transaction(
            Engine engine,
            long timeout,
            TransactionOptions options,
            BeginCall.Begun begun,
            Chain chain) {
        lifecycle = new Lifecycle(this, engine, timeout, options, begun, chain);
        snapshot = new Snapshot(begun.view(), lifecycle::isSnapshotExpired);
    }

    Lifecycle lifecycle() {
        return lifecycle;
    }

    /**
     * The version for this transaction's writes; a checkpoint changes it. Once it is read, the
     * client assumes that a store was written to.
     *
     * @throws IllegalStateException after any end but a record, when a write could become visible
     *     unchecked. Participants can still read it while they learn the outcome.
     * @throws ExpiredException after the transaction's deadline
     */
    public long writePointer() {
        long[] pointers = lifecycle.handOutPointers(true);
        return pointers[pointers.length - 1];
    }

    /**
     * The first write pointer, which names the transaction in {@link Client#status} and {@link
     * Client#settle}. Reading it counts as reading {@link #writePointer}, but never throws.
     */
    public long id() {
        return lifecycle.handOutId();
    }

    /**
     * All its write pointers, oldest first: the versions that a rollback must remove.
     *
     * @throws IllegalStateException as {@link #writePointer} does
     */
    public long[] writePointers() {
        return lifecycle.handOutPointers(false).clone();
    }

    /**
     * The snapshot taken at the begin. It excludes the transaction's own versions. After the
     * transaction's end or deadline, it expires as one of {@link Client#snapshot} does.
     */
    public Snapshot snapshot() {
        return snapshot;
    }

    /** Whether a version is visible in the snapshot, or is one of the transaction's own. */
    public boolean isVisible(long version) {
        return snapshot.isVisible(version) || lifecycle.owns(version);
    }

    /**
     * Declares a write. Of two overlapping transactions that write the same key, only one commits.
     */
    public Transaction write(String key) {
        return declare(ChangeSet.Kind.WRITE, key);
    }

    /** As {@link #write(String)}. */
    public Transaction write(byte[] key) {
        return declare(ChangeSet.Kind.WRITE, key);
    }

    /**
     * Declares a read. The commit fails if another transaction commits a change to the key
     * meanwhile.
     */
    public Transaction read(String key) {
        return declare(ChangeSet.Kind.READ, key);
    }

    /** As {@link #read(String)}. */
    public Transaction read(byte[] key) {
        return declare(ChangeSet.Kind.READ, key);
    }

    /**
     * Declares a change within a range or predicate named {@code key}. It conflicts with reads, but
     * not with other marks.
     */
    public Transaction mark(String key) {
        return declare(ChangeSet.Kind.MARK, key);
    }

    /** As {@link #mark(String)}. */
    public Transaction mark(byte[] key) {
        return declare(ChangeSet.Kind.MARK, key);
    }

    /**
     * Declares an add to a counter. It conflicts with writes of the key. It conflicts with other
     * adds only if this transaction also reads or writes the key.
     */
    public Transaction add(String key) {
        return declare(ChangeSet.Kind.ADD, key);
    }

    /** As {@link #add(String)}. */
    public Transaction add(byte[] key) {
        return declare(ChangeSet.Kind.ADD, key);
    }

    /**
     * Makes the commit fail if another transaction commits an add to the counter meanwhile. Call it
     * beside every write or read of a counter.
     */
    public Transaction checkAdds(String key) {
        return declare(ChangeSet.Kind.CHECK_ADDS, key);
    }

    /** As {@link #checkAdds(String)}. */
    public Transaction checkAdds(byte[] key) {
        return declare(ChangeSet.Kind.CHECK_ADDS, key);
    }

    private Transaction declare(ChangeSet.Kind kind, String key) {
        lifecycle.declare(kind, ChangeSet.id(key), key);
        return this;
    }

    private Transaction declare(ChangeSet.Kind kind, byte[] key) {
        byte[] copy = Objects.requireNonNull(key, "key").clone();
        lifecycle.declare(kind, Xxh3.hash(copy), copy);
        return this;
    }

    /**
     * Adds a store, unless it takes part already. Together, the participants' rollbacks must undo
     * all of the transaction's writes.
     *
     * <p>The first call of a client for a {@linkplain Participant#storeName store name} registers
     * it, and waits for that. For a participant without one, the client registers a placeholder
     * before the flush, unless {@link Client#registerStore} was called. That keeps every invalid
     * transaction.
     */
    public Transaction enlist(Participant participant) {
        lifecycle.enlist(Objects.requireNonNull(participant, "participant"));
        return this;
    }

    /**
     * Adds a participant that only rolls back, and registers the placeholder of {@link #enlist} at
     * once. The rollback must throw if a write may still arrive.
     */
    public Transaction onRollback(Rollback rollback) {
        Objects.requireNonNull(rollback, "rollback");
        return enlist((Participants.Undo) _ -> rollback.run());
    }

    /**
     * Sets the deadline of each later call of this transaction. At first it is that of the client
     * that began it.
     */
    public Transaction callTimeout(Duration timeout) {
        lifecycle.setTimeout(Arguments.positiveNanos("the timeout", timeout));
        return this;
    }

    /**
     * Flushes the participants, and returns a new write pointer. The earlier ones stay visible to
     * this transaction, and all commit together.
     */
    public long checkpoint() {
        return lifecycle.checkpoint().await();
    }

    /** As {@link #checkpoint}, without blocking. */
    public CompletableFuture<Long> checkpointAsync() {
        return lifecycle.checkpoint().start();
    }

    /**
     * Flushes the participants, commits durably, and returns the commit number.
     *
     * @throws SeriatimException whose {@linkplain SeriatimException#outcome outcome} tells whether
     *     it may have committed
     */
    public long commit() {
        return lifecycle.commit().await();
    }

    /**
     * As {@link #commit}, without blocking. If the future is cancelled, it may still have
     * committed: check {@link #outcome}.
     */
    public CompletableFuture<Long> commitAsync() {
        return lifecycle.commit().start();
    }

    /**
     * Commits as an atomic batch, whose writes are not in any store yet. Begin the transaction as
     * deferred, and take no checkpoint.
     *
     * <p>When this returns, the batch is durable and will be applied. Write its parts under {@link
     * Batch#version}, then call {@link Client#batchApplied(long)}, which makes them visible
     * together. Stop writing 30 s after this call, and leave the rest to an applier.
     *
     * @param writes the writes for each of 1 to 64 stores, in an encoding of your choice
     */
    public Batch record(Map<String, byte[]> writes) {
        return lifecycle.record(writes).await();
    }

    /** As {@link #record}, without blocking. If the future is cancelled, check {@link #outcome}. */
    public CompletableFuture<Batch> recordAsync(Map<String, byte[]> writes) {
        return lifecycle.record(writes).start();
    }

    /**
     * Ends the transaction as {@link #close} does, and returns the final status: aborted if no
     * write can be left in a store, and otherwise invalid.
     *
     * @throws ParticipantException if a rollback failed; the transaction is then invalidated
     * @throws IllegalStateException if it has ended, or may have committed
     */
    public Status abort() {
        return lifecycle.abort(false).await();
    }

    /** As {@link #abort}, without blocking. */
    public CompletableFuture<Status> abortAsync() {
        return lifecycle.abort(false).start();
    }

    /**
     * As {@link #abort}, for a caller who has removed the writes that no participant covers. It
     * aborts unless a flush or a rollback has failed. A write that remains in a store becomes
     * visible.
     */
    public Status abortAfterRollback() {
        return lifecycle.abort(true).await();
    }

    /** As {@link #abortAfterRollback}, without blocking. */
    public CompletableFuture<Status> abortAfterRollbackAsync() {
        return lifecycle.abort(true).start();
    }

    /**
     * Ends the transaction without a rollback, and keeps its writes invisible. Returns false if the
     * server had ended it already.
     *
     * @throws IllegalStateException if it has ended, or may have committed
     */
    public boolean invalidate() {
        return lifecycle.invalidate().await();
    }

    /** As {@link #invalidate}, without blocking. */
    public CompletableFuture<Boolean> invalidateAsync() {
        return lifecycle.invalidate().start();
    }

    /**
     * Makes an unknown outcome final: if the transaction is still open, it becomes invalid.
     * Afterwards {@link #close} rolls back if it did not commit, even if it was closed before.
     *
     * @throws UnknownOutcomeException if the outcome is still unknown at the deadline
     */
    public Status settle() {
        return lifecycle.settle().await();
    }

    /** As {@link #settle}, without blocking. */
    public CompletableFuture<Status> settleAsync() {
        return lifecycle.settle().start();
    }

    /** Whether it is committed or recorded so far. */
    public Outcome outcome() {
        return lifecycle.outcome();
    }

    /** The commit number, once it is committed. */
    public OptionalLong csn() {
        return lifecycle.csn();
    }

    /**
     * Ends the transaction, unless it has committed or its outcome is unknown.
     *
     * <p>The participants roll back in reverse order. The transaction is aborted if there was at
     * least one and all succeeded, or if it is deferred without participants, or if its write
     * pointer was never read. Otherwise, and whenever a write may still arrive, it becomes invalid.
     * Failures are logged and not thrown. An interrupted thread rolls back too, but does not wait
     * for the server.
     */
    @Override
    public void close() {
        Operation<Void> closing = lifecycle.close();
        if (closing != null) {
            closing.await();
        }
    }

    /** As {@link #close}, without blocking. Cancelling the future does not stop it. */
    public CompletableFuture<Void> closeAsync() {
        Operation<Void> closing = lifecycle.close();
        return closing == null ? CompletableFuture.completedFuture(null) : closing.start();
    }

    @Override
    public String toString() {
        return lifecycle.toString();
    }
}
