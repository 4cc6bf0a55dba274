package seriatim;

import java.io.Serializable;
import java.util.List;
import java.util.Map;
import java.util.Objects;

/**
 * A commit or a record. Its result is the commit number, or the version of the recorded batch.
 * Commits that are sent together share one request.
 *
 * <p>A lost request is resent, which is safe because the server decides a transaction only once.
 * From the moment that a request may have been executed until the server has given the outcome,
 * every failure is reported as an unknown outcome.
 */
final class Decision extends Call<Long> {
    private static final int READS = 1;
    private static final int MARKS = 2;
    private static final int CHECKPOINTS = 4;
    private static final int COUNTS_DIFFER = 9;

    /** The pointer, the flags and the number of checkpoints. */
    private static final int HEAD_BYTES_MAX = 8 + 1 + 5;

    private final long pointer;
    private final List<Batch.Part> parts;
    private List<Map<Long, Serializable>> lists;
    private int flags;
    private byte[] tail;
    private int checkpoints;
    private boolean checkpointInDoubt;

    private BeginCall follower;

    /** The latest request awaits its reply. */
    private boolean unanswered;

    /** An earlier request may have been executed. */
    private boolean inDoubt;

    private boolean settling;

    /** {@code parts} is null for a commit. */
    Decision(Engine engine, long timeout, long pointer, List<Batch.Part> parts) {
        super(engine, timeout);
        this.pointer = pointer;
        this.parts = parts;
    }

    /** Encodes the lists on the caller's thread, where a large one delays nobody else. */
    void seal(ChangeSet changes, int checkpointCount, boolean oneMoreInDoubt) {
        checkpoints = checkpointCount;
        checkpointInDoubt = oneMoreInDoubt;
        Map<Long, Serializable> reads = changes.reads();
        Map<Long, Serializable> marks = changes.marks();
        lists = List.of(changes.writes(), reads, marks);
        flags = (reads.isEmpty() ? 0 : READS) | (marks.isEmpty() ? 0 : MARKS);
        Encoder out = new Encoder().varint(changes.writes().size());
        if (!reads.isEmpty()) {
            out.varint(reads.size());
        }
        if (!marks.isEmpty()) {
            out.varint(marks.size());
        }
        lists.forEach(list -> list.keySet().forEach(out::u64));
        if (parts != null) {
            out.u8(0).u8(parts.size()); // 0: the transaction may have read
            parts.forEach(part -> part.encode(out));
        }
        tail = out.toArray();
    }

    /** Sends a chained begin behind the first request. */
    void followWith(BeginCall begin) {
        follower = begin;
    }

    boolean isRecord() {
        return parts != null;
    }

    Outcome outcome() {
        if (!isDone()) {
            return Outcome.UNKNOWN;
        }
        return error() == null ? Outcome.COMMITTED : error().outcome();
    }

    /** Whether it has failed without effect, so that the transaction can go on. */
    boolean leftOpen() {
        SeriatimException error = error();
        return outcome() == Outcome.NOT_COMMITTED
                && (error instanceof CommitRefusedException
                        || error instanceof UnavailableException
                        || error instanceof CancelledException);
    }

    @Override
    Op op() {
        if (settling) {
            return Op.SETTLE;
        }
        return isRecord() ? Op.RECORD : Op.COMMIT;
    }

    @Override
    boolean shares(Call<?> other) {
        return other instanceof Decision decision && mayShare() && decision.mayShare();
    }

    /**
     * A retry goes alone: a server that denies several commits may still take one. So does a commit
     * that a chained begin follows.
     */
    private boolean mayShare() {
        return !isRecord() && !wasSetBack() && follower == null;
    }

    @Override
    int itemBytes() {
        return HEAD_BYTES_MAX + tail.length;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        for (Call<?> call : exchange.calls()) {
            ((Decision) call).encodeItem(out);
        }
    }

    private void encodeItem(Encoder out) {
        out.u64(pointer);
        if (settling) {
            return;
        }
        if (checkpoints == 0) {
            out.u8(flags);
        } else {
            out.u8(flags | CHECKPOINTS).varint(checkpoints);
        }
        out.bytes(tail);
    }

    @Override
    Call<?> takeFollower() {
        BeginCall begin = follower;
        follower = null;
        return isDone() ? null : begin;
    }

    @Override
    void sent() {
        unanswered = true;
    }

    @Override
    void lost(Exception why) {
        inDoubt |= unanswered;
        super.lost(why);
    }

    @Override
    void refused(ServerException refusal) {
        // A server that is going down may have executed the request. A member that is not the
        // leader has not.
        inDoubt |=
                refusal.isTransient()
                        && refusal.closes()
                        && refusal.code() != ServerException.NOT_LEADER;
        unanswered = false;
        if (inDoubt && !refusal.isTransient() && !settling) {
            settle(refusal); // This error says nothing about the earlier request.
        } else {
            super.refused(refusal);
        }
    }

    @Override
    void tooLarge(String message) {
        SeriatimException refusal = new CommitRefusedException(message + ": split the transaction");
        if (inDoubt && !settling) {
            settle(refusal);
        } else {
            giveUp(refusal);
        }
    }

    @Override
    void giveUp(SeriatimException why) {
        fail(unanswered || inDoubt ? inDoubt(pointer, why) : why);
    }

    /** The error for a failure that leaves this transaction's outcome unknown. */
    static SeriatimException inDoubt(long pointer, SeriatimException why) {
        return why instanceof CancelledException
                ? new CancelledException(pointer)
                : new UnknownOutcomeException(pointer, why);
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        if (settling) {
            conclude(engine().session().readStatus(in));
        } else if (isRecord()) {
            replyToRecord(in);
        } else {
            replyToCommits(in, exchange.calls());
        }
    }

    private void replyToRecord(Decoder in) {
        int tag = in.u8();
        long version = tag == 0 ? in.u64() : 0;
        Runnable refusal = tag == 0 ? null : readRefusal(tag, in);
        in.varint(); // the lease
        in.end();
        if (refusal == null) {
            succeed(version);
        } else {
            refusal.run();
        }
    }

    /** A reply that is malformed anywhere is trusted for none of its items. */
    private void replyToCommits(Decoder in, List<Call<?>> calls) {
        long[] csns = new long[calls.size()];
        Runnable[] refusals = new Runnable[calls.size()];
        long csn = 0;
        for (int i = 0; i < csns.length; i++) {
            int tag = in.u8();
            if (tag == 0) {
                csn += in.zigzag();
                csns[i] = csn;
            } else {
                refusals[i] = ((Decision) calls.get(i)).readRefusal(tag, in);
            }
        }
        in.end();
        for (int i = 0; i < csns.length; i++) {
            if (refusals[i] == null) {
                engine().session().sawCommit(csns[i]);
                ((Decision) calls.get(i)).succeed(csns[i]);
            } else {
                refusals[i].run();
            }
        }
    }

    /** Returns the reaction to the refusal, which must wait until the whole reply is read. */
    private Runnable readRefusal(int tag, Decoder in) {
        if (tag == COUNTS_DIFFER) {
            Refusals.expectPointer(in, pointer);
            long server = in.varint();
            long client = in.varint();
            return () -> countsDiffer(server, client);
        }
        SeriatimException refusal = Refusals.ofOutcome(tag, in, pointer, this::key);
        return () -> rejected(refusal);
    }

    /**
     * A checkpoint whose call failed may exist all the same. Nothing was written under its pointer.
     */
    private void countsDiffer(long server, long client) {
        unanswered = false;
        SeriatimException refusal = Refusals.checkpointsDiffer(server, client);
        if (checkpointInDoubt && server == checkpoints + 1) {
            checkpointInDoubt = false;
            checkpoints++;
            retry(refusal, 0);
        } else {
            fail(refusal);
        }
    }

    private void rejected(SeriatimException refusal) {
        unanswered = false;
        if (Refusals.isOverload(refusal)) {
            retryLater(refusal);
            return;
        }
        Status status = refusal instanceof NotInProgressException ended ? ended.status() : null;
        if (status == null || status.state() == Status.State.RECORDED) {
            fail(refusal); // The repetition of this very record would have been accepted.
        } else if (inDoubt
                && (status.state() == Status.State.OPEN
                        || status.state() == Status.State.DECIDING)) {
            settle(refusal);
        } else if (inDoubt || !isRecord() && status.state() == Status.State.COMMITTED) {
            conclude(status); // A committed batch counts only if these writes were sent before.
        } else {
            fail(refusal);
        }
    }

    private void settle(SeriatimException why) {
        settling = true;
        retry(why, 0);
    }

    private void conclude(Status status) {
        status.csn().ifPresent(engine().session()::sawCommit);
        if (status.state() == Status.State.COMMITTED) {
            succeed(isRecord() ? pointer : status.csn().getAsLong());
        } else if (status.state() == Status.State.RECORDED && isRecord()) {
            succeed(pointer);
        } else if (status.outcome() == Outcome.UNKNOWN) {
            fail(new UnknownOutcomeException(pointer, new NotInProgressException(status)));
        } else {
            fail(new NotInProgressException(status));
        }
    }

    private Serializable key(Long id) {
        return lists.stream()
                .map(list -> list.get(id))
                .filter(Objects::nonNull)
                .findFirst()
                .orElse(null);
    }
}
