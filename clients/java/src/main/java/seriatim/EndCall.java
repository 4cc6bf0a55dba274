package seriatim;

/** Ends a transaction without a commit. It invalidates, unless it is told that no write remains. */
final class EndCall extends Call<Status> {
    private final long pointer;
    private Op op = Op.INVALIDATE;

    EndCall(Engine engine, long timeout, long pointer) {
        super(engine, timeout);
        this.pointer = pointer;
        asCleanup();
    }

    void noWritesRemain() {
        op = Op.ABORT;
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
        succeed(op == Op.ABORT ? engine().session().readStatus(in) : null);
    }
}
