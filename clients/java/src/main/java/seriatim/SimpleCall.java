package seriatim;

import java.util.function.Function;

/** A call whose request never changes, and is safe to repeat. */
final class SimpleCall<T> extends Call<T> {
    private final Op op;
    private final byte[] body;
    private final Function<Decoder, T> reader;

    SimpleCall(Engine engine, long timeout, Op op, Encoder body, Function<Decoder, T> reader) {
        super(engine, timeout);
        this.op = op;
        this.body = body.toArray();
        this.reader = reader;
    }

    /** A request about one pointer that is answered with a status. */
    static SimpleCall<Status> about(Engine engine, long timeout, Op op, long pointer) {
        return new SimpleCall<>(
                engine, timeout, op, new Encoder(8).u64(pointer), engine.session()::readStatus);
    }

    @Override
    Op op() {
        return op;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        out.bytes(body);
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        T result = reader.apply(in);
        in.end();
        succeed(result);
    }
}
