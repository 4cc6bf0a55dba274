package seriatim;

/** The begin of one of the {@link Spares}. No caller waits for it, and it is never repeated. */
final class SpareCall extends Call<Void> {
    private final TableOptions options;

    SpareCall(Engine engine, TableOptions options) {
        super(engine, engine.options().timeout());
        this.options = options;
    }

    @Override
    Op op() {
        return Op.TRANSACTION;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        options.encodeBegin(out.u64(0), false, 0, 0);
        out.u8(StepCall.WRITE);
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        if (in.u8() == 0) {
            engine().keepSpare(options, StepCall.readPointer(in));
        } else {
            engine().spares().noteMiss();
        }
        succeed(null);
    }

    @Override
    void retry(Exception why, long pause) {
        engine().spares().noteMiss();
        succeed(null);
    }

    /** A close waits for its reply, to abort the spare. */
    @Override
    boolean isCleanup() {
        return true;
    }

    @Override
    boolean mayBeAwaited() {
        return false;
    }
}
