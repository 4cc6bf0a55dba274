package seriatim;

import java.util.concurrent.locks.LockSupport;

/**
 * One call to the server, with its retries. It ends exactly once. Once it is submitted, it changes
 * only under the engine's lock, and no code of the user's runs there.
 */
abstract class Call<T> extends Calls.Node {
    private final Engine engine;
    private final long timeout;
    private long delay;
    private long deadline;
    private long latest = Time.NEVER;
    private long notBefore;
    private int pauses;
    private Exception setback;
    private boolean expired;
    private T value;
    private SeriatimException error;
    private volatile boolean done;
    private volatile Runnable listener;
    private volatile Thread blocked;

    Call(Engine engine, long timeout) {
        this.engine = engine;
        this.timeout = timeout;
    }

    abstract Op op();

    abstract void encode(Encoder out, Exchange exchange);

    /** Reads the reply for all calls of the exchange. An exception makes them give up. */
    abstract void reply(Decoder in, Exchange exchange);

    int frameFlags() {
        return 0;
    }

    /** Whether one request can serve this call and the other. */
    boolean shares(Call<?> other) {
        return false;
    }

    /** At most how many bytes it adds to a shared request. */
    int itemBytes() {
        return 0;
    }

    /** A call to send right behind this one, or null. */
    Call<?> takeFollower() {
        return null;
    }

    /** The options of the spare that it asks a table server for, or null. */
    TableOptions spareOptions() {
        return null;
    }

    /** Its request is in a connection's buffer, and from now on may be executed. */
    void sent() {}

    /** The connection has ended. The engine pauses before it reconnects. */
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

    final void expire() {
        expired |= !done;
        giveUp(engine.timedOut(timeout, setback));
    }

    /** Ends a call whose deadline has passed before it was submitted. */
    final void expireUnsent() {
        expired = true;
        giveUp(new UnavailableException("the deadline passed before a request was sent", null));
    }

    /** Whether it has ended because its deadline came before an answer. */
    final boolean hasExpired() {
        return expired;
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
        engine.ended(this); // First, because it can fail.
        done = true;
        return true;
    }

    final Engine engine() {
        return engine;
    }

    /** Makes it pause once it is submitted. Its timeout counts from the end of the pause. */
    final void delay(long pause) {
        delay = pause;
    }

    /** Limits the deadline that it gets once it is submitted. */
    final void endBy(long moment) {
        latest = moment;
    }

    final void startClock(long now) {
        notBefore = delay == 0 ? 0 : now + delay;
        deadline = Math.min(latest, now + delay + timeout);
    }

    final long deadline() {
        return deadline;
    }

    final long notBefore() {
        return notBefore;
    }

    /** Whether it goes on when its caller leaves, and briefly when the client closes. */
    boolean isCleanup() {
        return false;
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

    final boolean hasListener() {
        return listener != null;
    }

    /** Submits it, and blocks until it ends or the thread is interrupted. */
    final void await() {
        Thread caller = Thread.currentThread();
        blocked = caller;
        if (!done) {
            engine.submitAndRead(this);
        }
        while (!done && !caller.isInterrupted()) {
            LockSupport.park(this);
            if (!done && engine.isDamaged() && Time.now() >= deadline) {
                engine.locked(this::expire); // The I/O thread may lack the memory to do it.
            }
        }
        blocked = null;
    }

    /** The thread that waits for it, or null. */
    final Thread caller() {
        return blocked;
    }

    final void wakeCaller() {
        LockSupport.unpark(blocked);
    }

    final void tellCaller() {
        wakeCaller();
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
