package seriatim;

import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Function;

/** The checked arguments of a call of {@link Tables#work}, and the requests made from them. */
final class WorkPlan<T> {
    private final String queue;
    private final byte[] queueBytes;
    private final JobFunction<T> perform;
    private final SaveFunction<? super T> save;
    private final WorkerOptions options;
    private final long timeout;

    /** {@code save} is null if there is nothing to save. */
    WorkPlan(
            String queue,
            JobFunction<T> perform,
            SaveFunction<? super T> save,
            WorkerOptions options,
            long timeout) {
        this.queue = queue;
        queueBytes = Arguments.table(queue);
        this.perform = Objects.requireNonNull(perform, "perform");
        this.save = save;
        this.options = Objects.requireNonNull(options, "options");
        this.timeout = timeout;
        Arguments.require(
                save != null || !options.transaction().changeTransaction(),
                "a worker without save runs no transaction: pass save, or leave withTransaction"
                        + " out");
    }

    String queue() {
        return queue;
    }

    JobFunction<T> perform() {
        return perform;
    }

    SaveFunction<? super T> save() {
        return save;
    }

    WorkerOptions options() {
        return options;
    }

    /** The time for each request. */
    long timeout() {
        return timeout;
    }

    /** The server learns hot keys for each site, and {@code save} chooses the keys. */
    int site() {
        return save.getClass().hashCode() ^ queue.hashCode();
    }

    TakeCall take(Engine engine, long worker, long waitEnd) {
        return new TakeCall(engine, timeout, queueBytes, worker, options, waitEnd);
    }

    <R> WorkerCall<R> call(
            Engine engine, int action, Consumer<Encoder> fields, Function<Decoder, R> reader) {
        return new WorkerCall<>(engine, timeout, action, queueBytes, fields, reader);
    }

    @Override
    public String toString() {
        return "the queue \"" + Text.printable(queue) + "\"";
    }
}
