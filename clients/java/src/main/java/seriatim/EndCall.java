package seriatim;

/**
 * Ends a transaction without a commit. It invalidates, unless it is told that no write remains. If
 * the server does not take it, the caller gets the error, and a successor goes on in the
 * background.
 */
final class EndCall extends Call<Status> {
    private static final long RESEND_PAUSE = 250 * Time.MILLISECOND;

    private final long pointer;
    private final Lifetime lifetime;
    private Op op = Op.INVALIDATE;
    private boolean wasOpen;

    EndCall(Engine engine, long timeout, long pointer, Lifetime lifetime) {
        super(engine, timeout);
        this.pointer = pointer;
        this.lifetime = lifetime;
    }

    EndCall noWritesRemain() {
        op = Op.ABORT;
        return this;
    }

    /** The reply to an invalidation. */
    boolean wasOpen() {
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
        succeed(op == Op.ABORT ? engine().session().readStatus(in) : null);
    }

    @Override
    void refused(ServerException refusal) {
        if (refusal.retryable()) {
            super.refused(refusal);
        } else {
            fail(refusal);
        }
    }

    @Override
    void giveUp(SeriatimException why) {
        long pause = RESEND_PAUSE + Time.pause(Byte.MAX_VALUE);
        long left = lifetime.deadline() - Time.now() - pause;
        if (!isDone()
                && left > 0
                && !engine().isClosed()
                && !(why instanceof MalformedReplyException)) {
            EndCall successor = new EndCall(engine(), left, pointer, lifetime);
            successor.op = op;
            successor.delay(pause);
            engine().submit(successor);
        }
        fail(why);
    }
}
