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
 * The lock is held across requests, so it is no monitor, which would pin a virtual thread.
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
    private final TableOptions options;
    private final long run;
    private final int site;
    private final long frameRoom;
    private final Queue<Encoder> unsent = new ArrayDeque<>(4);
    private int unsentBytes;
    private int writtenBytes;
    private long pointer;
    private boolean ended;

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
    private Scan.Written lastWritten;

    HostedTransaction(Engine engine, long timeout, TableOptions options, long run, int site) {
        this.engine = engine;
        this.timeout = timeout;
        this.options = options;
        this.run = run;
        this.site = site;
        frameRoom = engine.session().server().bodyLimit() - HEAD_BYTES;
    }

    /** For a snapshot that the server has begun. */
    HostedTransaction(Engine engine, long timeout, long pointer) {
        this(engine, timeout, TableOptions.defaults(), 0, 0);
        this.pointer = pointer;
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
            if (sending) {
                throw new IllegalStateException(
                        "an Error has struck a call of the transaction: run it again");
            }
            deadline = Time.NEVER;
            return call.get();
        } finally {
            lock.unlock();
            calls.decrementAndGet();
        }
    }

    private long requestRoom() {
        return Math.min(REQUEST_BYTES, frameRoom);
    }

    /** Buffers a write, which has at most one of value and number. An emit has no key. */
    void write(int kind, String table, byte[] key, byte[] value, Long number) {
        byte[] name = Arguments.table(table);
        long most =
                16L
                        + name.length
                        + (key == null ? 0 : key.length)
                        + (value == null ? 0 : value.length);
        if (most > frameRoom) {
            throw new IllegalArgumentException(
                    "the write has "
                            + most
                            + " bytes, and the limit is "
                            + frameRoom
                            + ": split the value");
        }
        Encoder write = new Encoder((int) most).u8(kind).sized(name);
        if (key != null) {
            write.sized(key);
        }
        if (value != null) {
            write.sized(value);
        } else if (number != null) {
            write.u64(number);
        }
        use(
                () -> {
                    Arguments.require(
                            writtenBytes + write.size() <= WRITTEN_BYTES_MAX,
                            "a transaction may write at most 64 MiB: split it");
                    if (lastWritten != null && key != null) {
                        lastWritten = lastWritten.append(name, key.clone());
                    }
                    unsent.add(write);
                    unsentBytes += write.size();
                    writtenBytes += write.size();
                    return null;
                });
    }

    /** The latest write, from which a scan finds the later ones. Needs the lock. */
    Scan.Written lastWritten() {
        if (lastWritten == null) {
            lastWritten = new Scan.Written();
        }
        return lastWritten;
    }

    /** With {@code only}, the transaction does nothing else, and may end with the first reply. */
    List<byte[]> get(String table, List<byte[]> keys, boolean only) {
        return use(
                () -> read(StepCall.GET, table, keys, only, in -> in.flag() ? in.sized() : null));
    }

    long counter(String table, byte[] key) {
        return use(() -> read(StepCall.COUNT, table, List.of(key), false, Decoder::u64)).get(0);
    }

    private <T> List<T> read(
            int action, String table, List<byte[]> keys, boolean only, Function<Decoder, T> item) {
        byte[] name = Arguments.table(table);
        List<T> all = new ArrayList<>(keys.size());
        while (all.size() < keys.size()) {
            List<byte[]> asked = nextKeys(keys, all.size());
            Encoder request = new Encoder().u8(action).sized(name).varint(asked.size());
            asked.forEach(request::sized);
            boolean once = only && asked.size() == keys.size();
            all.addAll(request(request, once, in -> answers(in.each(item), asked.size())));
            needsNoAbort = once && all.size() == keys.size();
        }
        return all;
    }

    private List<byte[]> nextKeys(List<byte[]> keys, int from) {
        long room = requestRoom();
        int to = from;
        while (to < Math.min(keys.size(), from + ITEMS_MAX) && room >= keys.get(to).length + 3) {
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

    /** Sends the unsent writes and an action. Needs the lock. */
    <T> T request(Encoder action, boolean once, Function<Decoder, T> reader) {
        return perform(prepare(action, once, reader));
    }

    /** Sends ahead the writes that do not fit, and returns the call for the others. */
    private <T> StepCall<T> prepare(Encoder action, boolean once, Function<Decoder, T> reader) {
        while (unsent.size() > ITEMS_MAX
                || !unsent.isEmpty() && unsentBytes + action.size() > requestRoom()) {
            sendWrites();
        }
        return call(action, once, reader);
    }

    /** Sends the first writes, and the begin unless that was sent. Needs the lock. */
    Void sendWrites() {
        return perform(call(new Encoder(1).u8(StepCall.WRITE), false, in -> null));
    }

    private <T> StepCall<T> call(Encoder action, boolean once, Function<Decoder, T> reader) {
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
        return new StepCall<>(engine, timeout, pointer, body, reader);
    }

    private <T> T perform(StepCall<T> call) {
        try {
            call.endBy(deadline);
            T result = call.perform();
            deadline = call.deadline();
            sending = false;
            return result;
        } catch (SeriatimException e) {
            failed = call;
            needsNoAbort = call.allowsAttempt() || e.outcome() == Outcome.UNKNOWN;
            throw e;
        } finally {
            pointer = call.pointer();
        }
    }

    /**
     * Commits if it has writes. {@link #close} must follow. A retry takes no spare: it needs a
     * begin of its own, which the server puts into the queue of a hot key.
     */
    void commit(boolean isRetry) {
        // That thread may have more to write, so a commit could be half a transaction.
        boolean pending = calls.get() > 0;
        use(
                () -> {
                    ended = true;
                    if (pending) {
                        throw new IllegalStateException(
                                "the function returned during another thread's call, so nothing was"
                                        + " committed: wait for it in the function");
                    }
                    if (writtenBytes == 0) {
                        return null;
                    }
                    boolean fits = unsent.size() <= ITEMS_MAX && unsentBytes < requestRoom();
                    if (pointer == 0 && fits && !isRetry && Spares.suit(options)) {
                        commitOnlyWrites(engine.spares());
                    } else {
                        sendCommit(false);
                    }
                    return null;
                });
    }

    /** Commits a transaction that has made no request, in a spare if there is one. */
    private void commitOnlyWrites(Spares spares) {
        List<Encoder> writes = new ArrayList<>(unsent);
        Spares.Plan plan = spares.take(options);
        boolean usedSpare = plan.pointer() != 0;
        pointer = plan.pointer();
        try {
            sendCommit(plan.wantsNext());
        } catch (SeriatimException e) {
            if (!usedSpare || failed == null || !failed.hasEndedTransaction()) {
                throw e;
            }
            // The spare has certainly not committed, and its age may be the only reason.
            spares.noteMiss();
            usedSpare = false;
            deadline = failed.deadline();
            pointer = 0;
            failed = null;
            needsNoAbort = false;
            unsent.addAll(writes);
            unsentBytes = writtenBytes;
            sendCommit(false);
        }
        spares.noteCommit(options, usedSpare);
    }

    /** Sends the remaining writes and the commit, and with {@code wantsSpare} a begin beside it. */
    private void sendCommit(boolean wantsSpare) {
        if (pointer == 0) {
            sendWrites();
        }
        StepCall<Long> call = prepare(new Encoder(1).u8(StepCall.COMMIT), false, Decoder::varint);
        call.commits(pointer);
        if (wantsSpare) {
            call.sendBeside(new SpareCall(engine, options));
        }
        perform(call);
        needsNoAbort = true;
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

    /** After {@link #close}: its request whose failure is this error or a cause of it, or null. */
    TableCall<?> sourceOf(Throwable error) {
        SeriatimException cause = SeriatimException.within(error);
        return failed != null && failed.error().isCopyOf(cause) ? failed : null;
    }
}
