package seriatim;

import java.util.List;

/**
 * Ends a transaction without a commit. It invalidates, unless it is told that no write remains. If
 * the server does not take it, the caller gets the error, and a successor goes on in the
 * background.
 */
final class EndCall extends Call<Status> {
    static final long RESEND_PAUSE = 250 * Time.MILLISECOND;

    private final long pointer;
    private final long until;
    private Op op = Op.INVALIDATE;
    private boolean wasOpen;
    private boolean isSuccessor;

    EndCall(Engine engine, long timeout, long pointer, Lifetime lifetime) {
        this(engine, timeout, pointer, lifetime.deadline());
    }

    /** For a transaction that is only known by its ID. It may be a long one. */
    EndCall(Engine engine, long timeout, long pointer) {
        this(engine, timeout, pointer, Time.now() + TransactionOptions.LONG_LIFETIME);
    }

    private EndCall(Engine engine, long timeout, long pointer, long until) {
        super(engine, timeout);
        this.pointer = pointer;
        this.until = until;
    }

    EndCall noWritesRemain() {
        op = Op.ABORT;
        return this;
    }

    /** The reply to an abort, or null. It throws also if the caller has left before the reply. */
    Status status() {
        if (!isDone()) {
            throw new CancelledException();
        }
        return result();
    }

    /** The reply to an invalidation. It throws as {@link #status} does. */
    boolean wasOpen() {
        status();
        return wasOpen;
    }

    @Override
    boolean isCleanup() {
        return true;
    }

    @Override
    Op op() {
        return op;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        out.u64(pointer);
    }

    /** Only an abort yields a status. */
    @Override
    void reply(Decoder in, Exchange exchange) {
        wasOpen = op == Op.INVALIDATE && in.flag();
        resign();
        succeed(op == Op.ABORT ? engine().session().readStatus(in) : null);
    }

    @Override
    void refused(ServerException refusal) {
        if (refusal.retryable()) {
            super.refused(refusal);
        } else {
            resign();
            fail(refusal);
        }
    }

    @Override
    void giveUp(SeriatimException why) {
        long pause = RESEND_PAUSE + Time.pause(Byte.MAX_VALUE);
        long left = until - Time.now() - pause;
        resign();
        if (!isDone()
                && !engine().successors().containsKey(request())
                && left > 0
                && !engine().isClosed()
                && !(why instanceof MalformedReplyException)) {
            EndCall successor = new EndCall(engine(), left, pointer, until);
            successor.op = op;
            successor.isSuccessor = true;
            successor.delay(pause);
            engine().submit(successor);
            engine().successors().put(request(), successor);
        }
        fail(why);
    }

    private void resign() {
        if (isSuccessor) {
            engine().successors().remove(request(), this);
        }
    }

    private List<?> request() {
        return List.of(op, pointer);
    }
}
