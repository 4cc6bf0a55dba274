package seriatim;

import java.util.List;

/** Begins a transaction. Begins with equal options that are sent together share one request. */
final class BeginCall extends Call<BeginCall.Begun> {
    private static final int QUEUED = 4;
    private static final int REGISTERED = 16;
    private static final int PRIORITY = 32;
    private static final int READS = 64;
    private static final long QUEUE_WAIT_MAX = 5 * Time.SECOND;

    /** A transaction that the server has begun. */
    record Begun(long pointer, View view, Lifetime lifetime) {}

    private final TransactionOptions options;
    private final boolean chained;
    private boolean mismatched;

    BeginCall(Engine engine, long timeout, TransactionOptions options, boolean chained) {
        super(engine, timeout);
        this.options = options;
        this.chained = chained;
    }

    @Override
    Op op() {
        return Op.BEGIN;
    }

    @Override
    int frameFlags() {
        return orderFlags() | (engine().stores().hasNamed() ? REGISTERED : 0);
    }

    /** The flags that say when the server begins it. */
    private int orderFlags() {
        if (chained) {
            return Frames.CHAINED;
        }
        if (options.queue() == null) {
            return 0;
        }
        Priority priority = options.priority();
        if (priority == null) {
            return QUEUED;
        }
        return QUEUED | PRIORITY | (priority.hasReads() ? READS : 0);
    }

    /**
     * A retry goes alone: a server near a limit may have room for one transaction, but not for all.
     */
    @Override
    boolean shares(Call<?> other) {
        return other instanceof BeginCall beginCall
                && !wasSetBack()
                && !other.wasSetBack()
                && options.beginsLike(beginCall.options);
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        int flags = orderFlags();
        if ((flags & QUEUED) != 0) {
            // The wait ends well before the call, the connection or the transaction would time out.
            long patience =
                    Math.min(deadline() - exchange.sentAt(), engine().options().replyTimeout());
            long wait = options.atMostHalfLifetime(Math.min(QUEUE_WAIT_MAX, patience / 2));
            out.u64(options.queue()).varint(Math.max(wait, 0) / Time.MILLISECOND);
        }
        if ((flags & PRIORITY) != 0) {
            options.priority().encode(out, exchange.sentAt());
        }
        if ((flags & READS) != 0) {
            options.priority().encodeReads(out);
        }
        options.encode(out, exchange.calls().size(), mismatched ? null : exchange.known().base());
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        List<Call<?>> calls = exchange.calls();
        SeriatimException refusal = Refusals.ofBegin(in);
        if (refusal != null) {
            if (!Refusals.isOverload(refusal)) {
                throw refusal;
            }
            calls.forEach(call -> call.retryLater(refusal));
            return;
        }
        long first = exchange.known().readPointers(in, calls.size());
        Lifetime lifetime = new Lifetime(exchange.sentAt(), options, engine().session().server());
        engine().began(lifetime);
        View view = null;
        try {
            view = exchange.known().readView(in);
        } finally {
            for (int i = 0; i < calls.size(); i++) {
                // Without its caller or its own snapshot, a transaction would expire and stay
                // invalid.
                if (view == null
                        || !((BeginCall) calls.get(i))
                                .succeed(new Begun(first + i, view, lifetime))) {
                    engine().abortUnused(first + i, lifetime);
                }
            }
        }
        if (view == null) {
            calls.forEach(call -> ((BeginCall) call).mismatch());
        }
    }

    private void mismatch() {
        SeriatimException error =
                Decoder.malformed("a snapshot that does not match its base or digest");
        if (mismatched) {
            giveUp(error);
        } else {
            retry(error, 0);
        }
        mismatched = true;
    }

    /** A chained begin is worth only one try. The chain then begins as usual. */
    @Override
    void retry(Exception why, long pause) {
        if (chained) {
            fail(new UnavailableException("the chained begin failed", why));
        } else {
            super.retry(why, pause);
        }
    }
}
