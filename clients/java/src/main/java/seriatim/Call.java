package seriatim;

/**
 * One call to the server, with its retries. It ends exactly once. Once it is submitted, it changes
 * only under the engine's lock, and no code of the user's runs there.
 */
abstract class Call<T> {
    private final Engine engine;
    private final long timeout;
    private long deadline;
    private long notBefore;
    private int pauses;
    private Exception setback;
    private boolean cleanup;
    private T value;
    private SeriatimException error;
    private volatile boolean done;
    private volatile Runnable listener;

    Call(Engine engine, long timeout) {
        this.engine = engine;
        this.timeout = timeout;
    }

    abstract Op op();

    abstract void encode(Encoder out, Exchange exchange);

    /** Reads the reply for all calls of the exchange. An exception makes them give up. */
    abstract void reply(Decoder in, Exchange exchange);

    int frameFlags(Welcome server) {
        return 0;
    }

    /** Whether one request can serve this call and the other. */
    boolean shares(Call<?> other) {
        return false;
    }

    /** A call to send right behind this one, or null. */
    Call<?> takeFollower(Welcome server) {
        return null;
    }

    /** Its request is in a connection's buffer, and from now on may be executed. */
    void sent() {}

    /** The connection ended before the reply. The engine pauses before it reconnects. */
    void lost(Exception why) {
        retry(why, 0);
    }

    void refused(ServerException refusal) {
        if (!refusal.isTransient()) {
            giveUp(refusal);
        } else if (refusal.closes()) {
            retry(refusal, 0);
        } else {
            retryLater(refusal);
        }
    }

    void tooLarge(String message) {
        giveUp(new ServerException(ServerException.FRAME_TOO_LARGE, false, message));
    }

    /** Ends the call without the server's answer. */
    void giveUp(SeriatimException why) {
        fail(why);
    }

    final void retryLater(Exception why) {
        retry(why, Time.pause(pauses++));
    }

    void retry(Exception why, long pause) {
        if (!done) {
            setback = why;
            notBefore = Time.now() + pause;
            engine.requeue(this);
        }
    }

    final boolean wasSetBack() {
        return setback != null;
    }

    final void expire(Exception connectionTrouble) {
        Exception why = connectionTrouble != null ? connectionTrouble : setback;
        String detail = why == null ? "" : "; the last attempt failed with: " + why.getMessage();
        giveUp(
                new UnavailableException(
                        "no reply from "
                                + engine
                                + " within "
                                + timeout / Time.MILLISECOND
                                + " ms"
                                + detail,
                        why));
    }

    /** Returns false if the call had ended. */
    final boolean succeed(T result) {
        return end(result, null);
    }

    final void fail(SeriatimException failure) {
        end(null, failure);
    }

    private boolean end(T result, SeriatimException failure) {
        if (done) {
            return false;
        }
        value = result;
        error = failure;
        done = true;
        engine.ended(this);
        return true;
    }

    final Engine engine() {
        return engine;
    }

    final void startClock(long now) {
        deadline = now + timeout;
    }

    final long deadline() {
        return deadline;
    }

    final long notBefore() {
        return notBefore;
    }

    /** Makes it go on when its caller leaves, and briefly when the client closes. */
    final Call<T> asCleanup() {
        cleanup = true;
        return this;
    }

    final boolean isCleanup() {
        return cleanup;
    }

    final boolean isDone() {
        return done;
    }

    /** Null unless the call has failed. */
    final SeriatimException error() {
        return done ? error : null;
    }

    /** The result of a call that has ended. */
    final T result() {
        if (error != null) {
            throw error.here();
        }
        return value;
    }

    /** Sets what runs when it ends, which must not block. Set it before the call can end. */
    final void listen(Runnable whenDone) {
        listener = whenDone;
    }

    final void tellListener() {
        Runnable whenDone = listener;
        if (whenDone != null) {
            whenDone.run();
        }
    }

    /** Ends it now, unless it has ended. */
    final void cancel() {
        if (!done) {
            engine.locked(() -> giveUp(new CancelledException()));
        }
    }
}
