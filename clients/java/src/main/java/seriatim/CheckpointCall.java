package seriatim;

/**
 * Gets a further write pointer. Repeating its number returns the same pointer, so it is safe to
 * resend.
 */
final class CheckpointCall extends Call<Long> {
    private final long pointer;
    private final int number;

    CheckpointCall(Engine engine, long timeout, long pointer, int number) {
        super(engine, timeout);
        this.pointer = pointer;
        this.number = number;
    }

    @Override
    Op op() {
        return Op.CHECKPOINT;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        out.u64(pointer).varint(number);
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        int tag = in.u8();
        if (tag == 0) {
            long next = in.u64();
            in.end();
            // A repeated checkpoint may be older than other pointers seen since, but not than its
            // transaction.
            if (Long.compareUnsigned(next, pointer) <= 0) {
                throw Decoder.malformed("a checkpoint below its transaction");
            }
            engine().session().sawPointer(next);
            succeed(next);
            return;
        }
        SeriatimException refusal = Refusals.ofOutcome(tag, in, pointer, _ -> null);
        if (Refusals.isOverload(refusal)) {
            retryLater(refusal);
        } else {
            fail(refusal);
        }
    }
}
