package seriatim;

import java.time.Duration;
import java.util.Collection;
import java.util.List;
import java.util.function.Function;

/** The requests outside a transaction, for the blocking and the asynchronous API. */
final class Requests {
    private static final int LEASE_STORES_MAX = 1024;

    private final Engine engine;
    private final long timeout;

    Requests(Engine engine, long timeout) {
        this.engine = engine;
        this.timeout = timeout;
    }

    private <T> Operation<T> simple(Op op, Encoder body, Function<Decoder, T> reader) {
        return Operation.of(new SimpleCall<>(engine, timeout, op, body, reader));
    }

    Operation<Snapshot> snapshot() {
        return Operation.of(new SnapshotCall(engine, timeout));
    }

    Operation<Long> timestamps(int count) {
        return Operation.of(new TimestampsCall(engine, timeout, count));
    }

    Operation<Status> status(long pointer) {
        return Operation.of(SimpleCall.about(engine, timeout, Op.STATUS, pointer));
    }

    /** If it fails, the doubt remains, and no caller may take that for a reason to retry. */
    Operation<Status> settle(long pointer) {
        Call<Status> call = SimpleCall.about(engine, timeout, Op.SETTLE, pointer);
        return new Operation<>(
                call,
                () -> {
                    if (call.error() != null) {
                        throw Decision.inDoubt(pointer, call.error());
                    }
                    return call.result();
                });
    }

    Operation<Boolean> invalidate(long pointer) {
        EndCall call = new EndCall(engine, timeout, pointer);
        return new Operation<>(call, call::wasOpen);
    }

    Operation<Status> abort(long pointer) {
        EndCall call = new EndCall(engine, timeout, pointer);
        return new Operation<>(
                call,
                () -> {
                    call.wasOpen();
                    return settle(pointer).await();
                });
    }

    Operation<Status> abortAfterRollback(long pointer) {
        EndCall call = new EndCall(engine, timeout, pointer).noWritesRemain();
        return new Operation<>(call, call::status);
    }

    Operation<Void> ping() {
        return simple(Op.PING, new Encoder(), _ -> null);
    }

    Operation<ServerState> state() {
        return simple(Op.STATE, new Encoder(), ServerState::new);
    }

    Operation<Boolean> registerStore(String name) {
        return engine.stores().register(engine, timeout, name, true);
    }

    Operation<CleanBound> cleanBound() {
        return simple(Op.CLEAN_BOUND, new Encoder(), in -> new CleanBound(in.u64(), in.u64()));
    }

    Operation<Void> storeCleaned(String name, long bound) {
        return simple(
                Op.STORE_CLEANED,
                new Encoder().text(Arguments.storeName(name)).u64(bound),
                Refusals::checkStore);
    }

    Operation<List<Batch>> leaseBatches(Collection<String> stores, int count, Duration lease) {
        Arguments.require(count >= 0, "the number of batches must not be negative");
        Arguments.require(
                stores.size() <= LEASE_STORES_MAX, "a lease can name at most 1,024 stores");
        Encoder body = new Encoder().varint(count).varint(Arguments.millis("the lease", lease));
        stores.forEach(store -> body.text(Arguments.storeName(store)));
        return simple(Op.LEASE_BATCHES, body, in -> Batch.readAll(in, engine.partialLeases()));
    }

    static long mask(Collection<Batch.Part> parts) {
        return parts.stream().mapToLong(part -> 1L << part.index()).reduce(0, (a, b) -> a | b);
    }

    Operation<Status> wholeBatchApplied(long pointer) {
        Arguments.require(
                !engine.partialLeases().contains(pointer),
                "the batch has parts for other stores, whose writes would be lost: pass"
                        + " batch.parts() too");
        return batchApplied(pointer, -1L);
    }

    Operation<Status> batchApplied(long pointer, long parts) {
        return simple(
                Op.BATCH_APPLIED,
                new Encoder().u64(pointer).u64(parts),
                engine.session()::readStatus);
    }

    Operation<Status> batchFailed(long pointer, boolean undecodable) {
        return simple(
                Op.BATCH_FAILED,
                new Encoder().u64(pointer).u8(undecodable ? 1 : 0),
                engine.session()::readStatus);
    }
}
