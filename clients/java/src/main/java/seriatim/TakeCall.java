package seriatim;

import java.util.concurrent.CountDownLatch;

/** Waits for a job. Its result is null if none is due before the end of the wait. */
final class TakeCall extends WorkerCall<Job> {
    /** The server gives each process only one job at a time that may kill its worker. */
    private static final long PROCESS = JobIds.random();

    private final CountDownLatch ended = new CountDownLatch(1);

    // The engine's lock guards both.
    private boolean isInFlight;
    private boolean isWithdrawn;

    TakeCall(
            Engine engine,
            long timeout,
            byte[] queue,
            long worker,
            WorkerOptions options,
            long waitEnd) {
        super(
                engine,
                timeout + Math.max(0, waitEnd - Time.now()),
                TAKE,
                queue,
                out ->
                        options.encodePolicy(out.u64(worker).u64(PROCESS))
                                .varint(Time.millisLeft(waitEnd)),
                in -> in.flag() ? new Job(in) : null);
        listen(ended::countDown);
    }

    /** Unlike other calls, it outlasts an interrupt, because its reply may have a job. */
    Job awaitJob(Runnable onInterrupt) {
        engine().submit(this);
        while (!isDone()) {
            try {
                ended.await();
            } catch (InterruptedException _) {
                onInterrupt.run();
            }
        }
        return result();
    }

    /** Sends no further copy. The call ends now, unless the server owes a reply. */
    void withdraw() {
        engine().locked(() -> {
            isWithdrawn = true;
            if (!isInFlight) {
                succeed(null);
            }
        });
    }

    /** Ends the call without the reply. */
    void stopWaiting() {
        engine().locked(() -> succeed(null));
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        isInFlight = true;
        super.encode(out, exchange);
    }

    @Override
    void retry(Exception why, long pause) {
        isInFlight = false;
        if (isWithdrawn) {
            succeed(null);
        } else {
            super.retry(why, pause);
        }
    }
}
