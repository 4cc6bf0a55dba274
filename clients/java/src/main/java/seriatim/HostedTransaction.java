package seriatim;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * The client's part of a transaction at a table server: its unsent writes, and its first failure.
 * The lock is held across requests.
 */
final class HostedTransaction {
    static final int ITEMS_MAX = 4096;

    private static final int REQUEST_BYTES = 1 << 20;
    private static final int WRITTEN_BYTES_MAX = 64 << 20;

    /** Room in a frame for the pointer, the longest begin, and an action's table and count. */
    private static final int HEAD_BYTES = 576;

    private final ReentrantLock lock = new ReentrantLock();
    private final Engine engine;
    private final long timeout;

    /** The end of its run, which no request outlasts, or {@link Time#NEVER}. */
    private final long runDeadline;

    private final long createdAt = Time.now();
    private final TableOptions options;
    private final long run;
    private final int site;
    private final long frameRoom;
    private final Queue<Encoder> unsent = new ArrayDeque<>(4);

    /** Those that the commit returns, in the order of their writes. */
    private final List<PendingNumber> numbers = new ArrayList<>();

    private int unsentBytes;
    private int writtenBytes;
    private long pointer;
    private boolean ended;

    /** The server has writes that were never in the buffer here, as of a range delete. */
    private boolean hasServerWrites;

    private boolean hasExtendedWrites;
    private boolean committed;

    /** The commit's position in the feed, or empty. Only an extended request learns it. */
    private String position = "";

    /** About when the server has begun it. Volatile, as another thread may hold the lock. */
    private volatile long begunAt = Time.NEVER;

    /** The function has outlasted the lifetime. Only the thread of the run uses this field. */
    private boolean slow;

    /** The end of its lifetime, if it has a consumer's work that the server can make smaller. */
    private long workEnd = Time.NEVER;

    /** The client's own reason why it cannot commit any more, or null. */
    private SeriatimException refusal;

    private boolean tooLarge;

    /** The number of the user's calls that hold the lock or wait for it. */
    private final AtomicInteger calls = new AtomicInteger();

    /** All requests of one such call have the deadline of the first. */
    private long deadline;

    /** The server has ended it, or may be committing it. */
    private boolean needsNoAbort;

    /** The request that has failed, or null. */
    private StepCall<?> failed;

    /** Stays set if an {@link Error} strikes a request, whose writes may then be lost. */
    private boolean sending;

    /** The end of the list that scans follow, or null before the first scan. */
    private ScanIterator.Written lastWritten;

    /** The result of a commit. */
    private record Receipt(long csn, String position, List<Long> numbers) {
        Receipt(Decoder in, Op op) {
            this(
                    in.varint(),
                    op.isExtended() ? in.text() : "",
                    op.isExtended() ? in.each(Decoder::u64) : List.of());
        }
    }

    HostedTransaction(
            Engine engine,
            long timeout,
            long runDeadline,
            TableOptions options,
            long run,
            int site) {
        this.engine = engine;
        this.timeout = timeout;
        this.runDeadline = runDeadline;
        this.options = options;
        this.run = run;
        this.site = site;
        frameRoom = engine.session().server().bodyLimit() - HEAD_BYTES;
    }

    /** For a snapshot that the server has begun. */
    HostedTransaction(Engine engine, long timeout, long pointer) {
        this(engine, timeout, Time.NEVER, TableOptions.defaults(), 0, 0);
        this.pointer = pointer;
    }

    /** For a transaction that the server has just begun, and has moved a consumer's position in. */
    static HostedTransaction ofConsumer(
            Engine engine, long timeout, TableOptions options, long pointer, long workEnd) {
        HostedTransaction tx = new HostedTransaction(engine, timeout, Time.NEVER, options, 0, 0);
        tx.pointer = pointer;
        tx.begunAt = tx.createdAt;
        tx.hasServerWrites = true;
        tx.workEnd = workEnd;
        return tx;
    }

    /** Fails a consumer's transaction that cannot commit any more, if it can get less work. */
    void checkWork(boolean isTooLarge) {
        if (workEnd == Time.NEVER || !isTooLarge && Time.now() < workEnd) {
            return;
        }
        String why =
                "the consumer's work is too much for one transaction: its next attempt gets less";
        use(() -> {
            tooLarge = isTooLarge;
            throw refuse(new LostException(why, true));
        });
    }

    /**
     * Makes all further calls and the commit fail with this error, and returns it. Needs the lock.
     */
    SeriatimException refuse(SeriatimException error) {
        refusal = error;
        return error;
    }

    /** After {@link #close}: whether {@link #checkWork} has failed it. */
    boolean needsLessWork() {
        return refusal instanceof LostException;
    }

    /** After {@link #close}: whether the size of its writes was the reason. */
    boolean wasTooLarge() {
        return tooLarge;
    }

    /** Runs one of the user's calls under the lock, if the transaction can go on. */
    <T> T use(Supplier<T> call) {
        calls.incrementAndGet();
        lock.lock();
        try {
            if (ended) {
                throw new IllegalStateException(
                        "the transaction or snapshot has ended: use it and its scans only in its"
                                + " function or block");
            }
            if (failed != null) {
                throw failed.error().here();
            }
            if (refusal != null) {
                throw refusal.here();
            }
            if (sending) {
                throw new IllegalStateException(
                        "an Error has struck a call of the transaction: run it again");
            }
            deadline = runDeadline;
            return call.get();
        } finally {
            lock.unlock();
            calls.decrementAndGet();
        }
    }

    private long requestRoom() {
        return Math.min(REQUEST_BYTES, frameRoom);
    }

    /** Buffers a write, with the arguments of {@link Write#encode}. */
    void write(int kind, String table, byte[] key, byte[] value, Long number) {
        byte[] name = Arguments.table(table);
        long most = Write.sizeMax(kind, name, key, value);
        if (most > frameRoom) {
            throw new IllegalArgumentException(
                    "the write has "
                            + most
                            + " bytes, and the limit is "
                            + frameRoom
                            + ": split the value");
        }
        Encoder write = Write.encode(kind, name, key, value, number);
        use(() -> {
            buffer(write);
            if (lastWritten != null && kind == Write.ENQUEUE) {
                // The server chooses the key, so it may lie in any scan of the queue.
                lastWritten = lastWritten.append(name, null, false);
            } else if (lastWritten != null
                    && key != null
                    && kind != Write.EXPECT
                    && kind != Write.APPEND) {
                lastWritten = lastWritten.append(name, key.clone(), kind == Write.DELETE);
            }
            hasExtendedWrites |= Write.isExtended(kind);
            return null;
        });
    }

    /** As {@link #write}, for a write whose number the commit returns. */
    PendingNumber writeForNumber(int kind, String table, byte[] key, byte[] value, Long amount) {
        return use(() -> {
            write(kind, table, key, value, amount);
            numbers.add(new PendingNumber());
            return numbers.getLast();
        });
    }

    /** Needs the lock. */
    private void buffer(Encoder write) {
        boolean fits = writtenBytes + write.size() <= WRITTEN_BYTES_MAX;
        checkWork(!fits);
        Arguments.require(fits, "a transaction may write at most 64 MiB: split it");
        unsent.add(write);
        unsentBytes += write.size();
        writtenBytes += write.size();
    }

    /** The latest write, from which a scan finds the later ones. Needs the lock. */
    ScanIterator.Written lastWritten() {
        if (lastWritten == null) {
            lastWritten = new ScanIterator.Written();
        }
        return lastWritten;
    }

    /** With {@code only}, the transaction does nothing else, and may end with the first reply. */
    List<byte[]> get(String table, List<byte[]> keys, boolean only) {
        return use(() -> read(StepCall.GET, table, keys, only, Decoder::optional));
    }

    List<Long> counters(String table, List<byte[]> keys, boolean only) {
        return use(() -> read(StepCall.COUNT, table, keys, only, Decoder::u64));
    }

    private <T> List<T> read(
            int action, String table, List<byte[]> keys, boolean only, Function<Decoder, T> item) {
        byte[] name = Arguments.table(table);
        List<T> all = new ArrayList<>(keys.size());
        while (all.size() < keys.size()) {
            List<byte[]> asked = nextKeys(keys, all.size(), ITEMS_MAX, requestRoom());
            Encoder request = new Encoder().u8(action).sized(name).varint(asked.size());
            asked.forEach(request::sized);
            boolean once = only && asked.size() == keys.size();
            all.addAll(request(request, once, in -> answers(in.each(item), asked.size())));
            needsNoAbort = once && all.size() == keys.size();
        }
        return all;
    }

    /** The keys from an index on that fit into a number of keys and of bytes, but at least one. */
    static List<byte[]> nextKeys(List<byte[]> keys, int from, int most, long bytes) {
        long room = bytes;
        int to = from;
        while (to < Math.min(keys.size(), from + most) && room >= keys.get(to).length + 3) {
            room -= keys.get(to++).length + 3;
        }
        return keys.subList(from, Math.max(to, from + 1));
    }

    private static <T> List<T> answers(List<T> found, int asked) {
        if (found.isEmpty() || found.size() > asked) {
            throw Decoder.malformed(found.size() + " values for " + asked + " keys");
        }
        return found;
    }

    /** Makes the requests that finish a query. {@code only} is as for {@link #get}. */
    void query(Query query, boolean only) {
        use(() -> finish(query, only));
    }

    private Void finish(Query query, boolean only) {
        while (!query.isFinished()) {
            Encoder action = query.nextAction(requestRoom());
            // With "once", a request that left a part out could end the transaction too early.
            boolean once = only && pointer == 0 && query.askedForAll();
            request(action, once, query::read);
            needsNoAbort = once && query.isFinished();
        }
        return null;
    }

    /** Deletes the keys of a range, and returns their number. */
    long deleteRange(Range range) {
        Query.Selection deletion = new Query.Selection(Query.DELETE, range);
        return use(() -> {
            hasServerWrites |= !deletion.isFinished();
            if (lastWritten != null) {
                lastWritten = lastWritten.append(range.table(), null, true);
            }
            finish(new Query(List.of(deletion)), false);
            return deletion.count();
        });
    }

    /** Sends a Finish with a receipt, or a Cancel or Retry with an ID. True if it finds the job. */
    boolean changeJob(int change, String queue, byte[] job) {
        Encoder action = jobAction(change, queue, job);
        return use(() -> {
            hasServerWrites = true;
            boolean found = request(action, false, Decoder::flag);
            if (found && lastWritten != null) {
                byte[] failedTable = Arguments.utf8("the queue", queue + ".failed");
                lastWritten =
                        lastWritten
                                .append(Arguments.table(queue), null, change != StepCall.RETRY)
                                .append(failedTable, null, true);
            }
            return found;
        });
    }

    static Encoder jobAction(int change, String queue, byte[] job) {
        return new Encoder().u8(change).sized(Arguments.table(queue)).sized(job);
    }

    /** Sends the transaction's only action, whose reply always ends the transaction. */
    <T> T readOnce(Encoder action, Function<Decoder, T> reader) {
        return use(() -> {
            T result = request(action, true, reader);
            needsNoAbort = true;
            return result;
        });
    }

    /**
     * Claims the idempotency key, if there is one, so that the first request of a repetition fails.
     */
    void claimIfKeyed() {
        if (options.idempotencyKey() != null) {
            claim(options.firstResult());
        }
    }

    /** Buffers the idempotency key with a result. */
    void claim(byte[] result) {
        Arguments.require(
                options.idempotencyKey() != null,
                "only a transaction with an idempotency key can have a result: pass"
                        + " TableOptions.withIdempotencyKey");
        Encoder withoutTable = new Encoder().u8(Write.CLAIM).sized(new byte[0]);
        Encoder claim = options.encodeClaim(withoutTable).sized(result);
        use(() -> {
            buffer(claim);
            hasExtendedWrites = true;
            return null;
        });
    }

    /**
     * Fails in a repetition, if the attempt has ended with this error without saying whether its
     * key has committed before. The function may have failed because of that earlier commit, so its
     * caller must not conclude that nothing has happened.
     */
    void checkClaim(Exception error) {
        if (options.idempotencyKey() == null || Thread.currentThread().isInterrupted()) {
            return;
        }
        close();
        if (pointer != 0 || isFromRequest(error)) {
            return;
        }
        HostedTransaction checker =
                new HostedTransaction(engine, timeout, runDeadline, options, run, site);
        try {
            checker.claimIfKeyed();
            checker.use(checker::sendWrites);
        } catch (SeriatimException e) {
            failed = checker.failed;
            throw e;
        } finally {
            checker.close();
        }
    }

    /** Whether the error says what has become of the request that has failed. */
    private boolean isFromRequest(Exception error) {
        SeriatimException failure = failure();
        if (failure instanceof AlreadyCommittedException
                || failure instanceof IdempotencyKeyReusedException) {
            return error instanceof SeriatimException thrown && failure.isCopyOf(thrown);
        }
        return failure != null && (failed.hasEndedTransaction() || failure.retryable());
    }

    /** Sends an action that writes to the transaction. */
    <T> T writeAtServer(Encoder action, Function<Decoder, T> reader) {
        return use(() -> {
            hasServerWrites = true;
            return request(action, false, reader);
        });
    }

    /** Sends the unsent writes and an action. Needs the lock. */
    <T> T request(Encoder action, boolean once, Function<Decoder, T> reader) {
        sendAhead(action);
        return perform(call(opFor(action), action, once, reader));
    }

    /** Sends the writes that do not fit into one request with the action. */
    private void sendAhead(Encoder action) {
        while (unsent.size() > ITEMS_MAX
                || !unsent.isEmpty() && unsentBytes + action.size() > requestRoom()) {
            sendWrites();
        }
    }

    /** Sends the first writes, and the begin unless that was sent. Needs the lock. */
    Void sendWrites() {
        Encoder action = new Encoder(1).u8(StepCall.WRITE);
        return perform(call(opFor(action), action, false, _ -> null));
    }

    /** The earliest form of a request that is enough, because more servers have it. */
    private Op opFor(Encoder action) {
        if (action.firstByte() >= StepCall.FINISH || hasUnsent(Write.ENQUEUE)) {
            return Op.TRANSACTION_JOBS;
        }
        boolean extended =
                action.firstByte() >= StepCall.QUERY
                        || hasUnsent(Write.PUT_EXPIRING)
                        || hasUnsent(Write.CLAIM);
        return extended ? Op.TRANSACTION_EXTENDED : Op.TRANSACTION;
    }

    private boolean hasUnsent(int extendedKind) {
        return hasExtendedWrites
                && unsent.stream().anyMatch(write -> write.firstByte() == extendedKind);
    }

    private <T> StepCall<T> call(Op op, Encoder action, boolean once, Function<Decoder, T> reader) {
        sending = true;
        Encoder body = new Encoder(32 + action.size() + Math.min(unsentBytes, REQUEST_BYTES));
        if (pointer == 0) {
            options.encodeBegin(body, once, run, site);
        }
        body.append(action);
        long room = requestRoom();
        for (int count = 0; count < ITEMS_MAX && !unsent.isEmpty(); count++) {
            room -= unsent.peek().size();
            if (room < 0 && count > 0) {
                break;
            }
            unsentBytes -= unsent.peek().size();
            body.append(unsent.remove());
        }
        long time = runDeadline == Time.NEVER ? timeout : Math.min(timeout, timeLeft());
        return new StepCall<>(engine, time, op, pointer, body, reader);
    }

    private long timeLeft() {
        return Math.max(0, runDeadline - Time.now());
    }

    private <T> T perform(StepCall<T> call) {
        try {
            call.endBy(deadline);
            if (runDeadline != Time.NEVER && timeLeft() == 0) {
                // A commit that was sent now would only leave its outcome unknown.
                engine.locked(call::expireUnsent);
            }
            T result = call.perform();
            if (pointer == 0) {
                begunAt = call.lastSentAt();
            }
            deadline = call.deadline();
            sending = false;
            return result;
        } catch (SeriatimException e) {
            failed = call;
            needsNoAbort = call.hasEndedTransaction() || e.outcome() == Outcome.UNKNOWN;
            throw e;
        } finally {
            pointer = call.pointer();
        }
    }

    /**
     * Commits if it has writes. {@link #close} must follow. A retry takes no spare: it needs a
     * begin of its own, which the server puts into the queue of a hot key.
     */
    void commit(boolean isRetry, boolean wantsPosition) {
        // That thread may have more to write, so a commit could be half a transaction.
        boolean pending = calls.get() > 0;
        use(() -> {
            ended = true;
            if (pending) {
                throw new IllegalStateException(
                        "the function returned during another thread's call, so nothing was"
                                + " committed: wait for it in the function");
            }
            if (writtenBytes == 0 && !hasServerWrites) {
                return null;
            }
            boolean fits = unsent.size() <= ITEMS_MAX && unsentBytes < requestRoom();
            if (pointer == 0 && fits && !isRetry && Spares.suit(options)) {
                commitOnlyWrites(engine.spares(), wantsPosition);
            } else {
                sendCommit(false, wantsPosition);
            }
            return null;
        });
    }

    /** Commits a transaction that has made no request, in a spare if there is one. */
    private void commitOnlyWrites(Spares spares, boolean wantsPosition) {
        List<Encoder> writes = new ArrayList<>(unsent);
        Spares.Plan plan = spares.take(options);
        pointer = plan.pointer();
        if (!tryCommit(spares, plan, wantsPosition)) {
            spares.noteMiss();
            deadline = failed.deadline();
            pointer = 0;
            failed = null;
            needsNoAbort = false;
            unsent.addAll(writes);
            unsentBytes = writtenBytes;
            tryCommit(spares, Spares.Plan.NONE, wantsPosition);
        }
    }

    /** False if a spare has certainly not committed, and its age may be the only reason. */
    private boolean tryCommit(Spares spares, Spares.Plan plan, boolean wantsPosition) {
        boolean isInSpare = plan.pointer() != 0;
        try {
            sendCommit(plan.wantsNext(), wantsPosition);
        } catch (ConditionFailedException e) {
            // A condition is decided against the newest state, whatever the age of the spare.
            spares.noteCommit(options, false);
            throw e;
        } catch (SeriatimException e) {
            if (!isInSpare || failed == null || !failed.hasEndedTransaction()) {
                throw e;
            }
            return false;
        }
        spares.noteCommit(options, isInSpare);
        return true;
    }

    /** Sends the remaining writes and the commit, which may ask for a spare. */
    private void sendCommit(boolean wantsSpare, boolean wantsPosition) {
        if (pointer == 0) {
            sendWrites();
        }
        Encoder action = new Encoder(1).u8(StepCall.COMMIT);
        sendAhead(action);
        Op least = opFor(action);
        boolean wantsMore = wantsPosition || !numbers.isEmpty();
        Op op = wantsMore && least == Op.TRANSACTION ? Op.TRANSACTION_EXTENDED : least;
        StepCall<Receipt> call = call(op, action, false, in -> new Receipt(in, op));
        call.commits(pointer);
        if (wantsSpare) {
            call.askForSpare(options);
        }
        Receipt receipt = perform(call);
        committed = receipt.csn != 0;
        position = receipt.position;
        needsNoAbort = true;
        if (receipt.numbers.size() != numbers.size()) {
            String why =
                    "the transaction has committed, but its reply was lost, and the server no"
                            + " longer has its numbers";
            throw new UnknownOutcomeException(pointer, new IllegalStateException(why));
        }
        for (int i = 0; i < numbers.size(); i++) {
            numbers.get(i).set(receipt.numbers.get(i));
        }
    }

    /** Called by the thread of the run when the function has returned or failed. */
    void noteEndOfFunction() {
        slow = Time.now() - begunAt >= options.lifetimeNanos();
    }

    boolean wasSlow() {
        return slow;
    }

    long createdAt() {
        return createdAt;
    }

    /** After {@link #close}: its pointer, or 0 if the server has not begun it. */
    long pointer() {
        return pointer;
    }

    /** After {@link #close}: whether it has committed writes. */
    boolean hasCommitted() {
        return committed;
    }

    /** After {@link #close}: the position of its commit, or the empty string. */
    String position() {
        return position;
    }

    void close() {
        lock.lock();
        try {
            ended = true;
            unsent.clear();
            if (pointer != 0 && !needsNoAbort) {
                needsNoAbort = true;
                StepCall.abort(engine, pointer);
            }
        } finally {
            lock.unlock();
        }
    }

    /** After {@link #close}: the error of its request that has failed, or null. */
    SeriatimException failure() {
        return failed == null ? null : failed.error();
    }

    /** After the function: its request whose failure is this error or a cause of it, or null. */
    TableCall<?> sourceOf(Throwable error) {
        SeriatimException cause = SeriatimException.within(error);
        return failed != null && failed.error().isCopyOf(cause) ? failed : null;
    }
}
