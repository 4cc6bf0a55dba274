package seriatim;

/** Allocates timestamps, and returns the first. */
final class TimestampsCall extends Call<Long> {
    private final int count;

    TimestampsCall(Engine engine, long timeout, int count) {
        super(engine, timeout);
        Arguments.require(count >= 0, "the number of timestamps must not be negative");
        this.count = count;
    }

    @Override
    Op op() {
        return Op.TIMESTAMPS;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        out.varint(count);
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        SeriatimException refusal = Refusals.ofBegin(in);
        if (refusal == null) {
            long first = exchange.known().readPointers(in, count);
            in.end();
            succeed(first);
        } else if (Refusals.isOverload(refusal)) {
            retryLater(refusal);
        } else {
            fail(refusal);
        }
    }
}
