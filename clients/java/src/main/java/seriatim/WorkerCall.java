package seriatim;

import java.util.function.Consumer;
import java.util.function.Function;

/** A request of a worker, which belongs to no transaction: see formats/wire/JOBS.md. */
class WorkerCall<T> extends TableCall<T> {
    static final int TAKE = 0;
    static final int RENEW = 1;
    static final int FAIL = 2;
    static final int RELEASE = 3;
    static final int COMPLETE = 4;
    static final int LEAVE = 5;

    private final int action;

    WorkerCall(
            Engine engine,
            long timeout,
            int action,
            byte[] queue,
            Consumer<Encoder> fields,
            Function<Decoder, T> reader) {
        super(
                engine,
                timeout,
                Op.WORKER,
                out -> fields.accept(out.u8(action).sized(queue)),
                reader);
        this.action = action;
    }

    /** A close waits briefly for the Takes, because a job in their replies has to be released. */
    @Override
    final boolean isCleanup() {
        return action == TAKE || action == LEAVE;
    }

    /** Whether the error says that no server or no store answers, or that the client is closed. */
    static boolean isOutage(SeriatimException error) {
        return error instanceof UnavailableException
                || error instanceof UnknownOutcomeException
                || error instanceof StoreException
                || error instanceof ServerException && error.retryable();
    }

    /** Whether a later request may succeed although the program and its rights stay the same. */
    static boolean isSetback(SeriatimException error) {
        return isOutage(error)
                || error instanceof ConflictException
                || error instanceof LostException;
    }
}
