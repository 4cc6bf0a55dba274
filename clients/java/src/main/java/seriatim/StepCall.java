package seriatim;

import java.util.function.Function;

/** One request of a transaction at a table server. */
final class StepCall<T> extends TableCall<T> {
    static final int WRITE = 0;
    static final int GET = 1;
    static final int COUNT = 2;
    static final int SCAN = 3;
    static final int COMMIT = 4;
    static final int ABORT = 5;
    static final int SETTLE = 6;

    /** This action and the following ones need an extended request. */
    static final int QUERY = 7;

    static final int MANAGE = 9;

    /** This action and the following ones need a job transaction. */
    static final int FINISH = 11;

    static final int CANCEL = 12;
    static final int RETRY = 13;
    static final int FAILED = 14;

    private long pointer;
    private boolean isAbort;
    private boolean abortsSpare;
    private TableOptions spareOptions;

    /** {@code pointer} is 0 if the body starts with a begin. */
    StepCall(
            Engine engine,
            long timeout,
            Op op,
            long pointer,
            Encoder body,
            Function<Decoder, T> reader) {
        super(engine, timeout, op, out -> out.u64(pointer).append(body), reader);
        this.pointer = pointer;
    }

    /** Aborts a transaction without waiting. */
    static void abort(Engine engine, long pointer) {
        submitAbort(engine, pointer, false);
    }

    /** A close waits briefly for this abort, or the server would count the spare as abandoned. */
    static void abortSpare(Engine engine, long pointer) {
        submitAbort(engine, pointer, true);
    }

    private static void submitAbort(Engine engine, long pointer, boolean isSpare) {
        StepCall<Void> call =
                new StepCall<>(
                        engine,
                        engine.options().timeout(),
                        Op.TRANSACTION,
                        pointer,
                        new Encoder(1).u8(ABORT),
                        _ -> null);
        call.isAbort = true;
        call.abortsSpare = isSpare;
        engine.submit(call);
    }

    static long readPointer(Decoder in) {
        long pointer = in.u64();
        if (pointer == 0) {
            throw Decoder.malformed("a transaction without a pointer");
        }
        return pointer;
    }

    /** The transaction's pointer, or 0 if the call ended before a reply had it. */
    long pointer() {
        return pointer;
    }

    /** Makes a commit ask for a spare with these options. */
    void askForSpare(TableOptions options) {
        spareOptions = options;
    }

    @Override
    TableOptions spareOptions() {
        return spareOptions;
    }

    @Override
    int frameFlags() {
        return spareOptions == null ? 0 : Frames.CHAINED;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        if (spareOptions != null) {
            spareOptions.encodeBegin(out, false, 0, 0);
        }
        super.encode(out, exchange);
    }

    @Override
    boolean isCleanup() {
        return abortsSpare;
    }

    @Override
    T read(Decoder in) {
        if (pointer != 0) {
            Refusals.expectPointer(in, pointer);
        } else if (isDone()) {
            abort(engine(), readPointer(in)); // Its caller has left.
        } else {
            pointer = readPointer(in);
        }
        return super.read(in);
    }

    @Override
    void lost(Exception why) {
        if (isAbort) {
            succeed(null); // The transaction has ended with its connection.
        } else {
            super.lost(why);
        }
    }
}
