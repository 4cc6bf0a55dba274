package seriatim;

import java.util.concurrent.TimeUnit;

/**
 * Decides whether a failed attempt on tables is followed by another, and after which pause. It
 * belongs to one run, and so to one thread.
 */
final class Retries {
    /** One slow attempt may be bad luck, such as a pause of the process. */
    private static final int SLOW_ATTEMPTS_MAX = 2;

    private final TableOptions options;
    private final long timeout;
    private final long deadline;
    private int attempt = 1;
    private int slowAttempts;
    private long pause;

    /** Since when every attempt has failed as unavailable. */
    private long unavailableSince = Time.NEVER;

    /** The limit that has forbidden another attempt, or null. */
    private RunLimit limit;

    Retries(TableOptions options, long timeout) {
        this.options = options;
        this.timeout = timeout;
        deadline = options.deadlineFromNow();
    }

    /** The end of the whole run, or {@link Time#NEVER}. */
    long deadline() {
        return deadline;
    }

    /** The number of the current attempt, from 1. */
    int attempt() {
        return attempt;
    }

    /**
     * Whether another attempt follows. If not, call {@link #giveUp}.
     *
     * @param failed the request that has ended the attempt, or null if the error is the function's
     * @param wasSlow whether the function has outlasted the transaction's lifetime
     */
    boolean allowAnotherAfter(TableCall<?> failed, boolean wasSlow) {
        if (failed == null) {
            return false;
        }
        long now = Time.now();
        boolean unavailable = failed.error() instanceof UnavailableException;
        if (!failed.allowsAttempt()) {
            if (unavailable && failed.hasExpired()) {
                limit = now >= deadline ? RunLimit.DEADLINE : RunLimit.CLIENT_TIMEOUT;
            }
            return false;
        }
        unavailableSince = unavailable ? Math.min(unavailableSince, now) : Time.NEVER;
        // A conflict shows that the transaction was still open.
        if (wasSlow && !(failed.error() instanceof ConflictException)) {
            slowAttempts++;
        }
        pause = failed.pauseBeforeAttempt(attempt - 1);
        limit = reachedLimit(now);
        return limit == null;
    }

    private RunLimit reachedLimit(long now) {
        if (now >= deadline) {
            return RunLimit.DEADLINE;
        }
        if (deadline == Time.NEVER && slowAttempts >= SLOW_ATTEMPTS_MAX) {
            return RunLimit.TRANSACTION_TIMEOUT;
        }
        if (attempt >= options.attempts()) {
            return RunLimit.ATTEMPTS;
        }
        if (deadline == Time.NEVER) {
            return now - unavailableSince >= timeout ? RunLimit.CLIENT_TIMEOUT : null;
        }
        return now + pause >= deadline ? RunLimit.DEADLINE : null;
    }

    /** Pauses before the attempt that {@link #allowAnotherAfter} has allowed. */
    void awaitNext() {
        attempt++;
        sleep(pause);
    }

    static void sleep(long nanos) {
        try {
            TimeUnit.NANOSECONDS.sleep(nanos);
        } catch (InterruptedException _) {
            throw CancelledException.afterInterrupt();
        }
    }

    /**
     * Makes the last attempt's error name the limit, if one was reached. The caller then throws
     * that error, unless this method throws the error of the deadline in its place.
     */
    void giveUp(Throwable error) {
        if (limit == null) {
            return;
        }
        SeriatimException last = SeriatimException.within(error);
        String message =
                String.format(
                        "gave up after %d %s, because %s. The last cause: %s",
                        attempt, attempt == 1 ? "attempt" : "attempts", why(), last.getMessage());
        // The function's own exception, which has this error as its cause, keeps its type.
        if (limit == RunLimit.DEADLINE
                && last == error
                && !(last instanceof UnavailableException)) {
            SeriatimException timedOut = new UnavailableException(message, last);
            timedOut.setLimit(limit, message);
            throw timedOut;
        }
        last.setLimit(limit, message);
    }

    private String why() {
        return switch (limit) {
            case DEADLINE ->
                    "the deadline of "
                            + options.deadlineNanos() / Time.MILLISECOND
                            + " ms leaves no more time: raise it with TableOptions.withDeadline";
            case CLIENT_TIMEOUT ->
                    "the database was unavailable for the client's timeout of "
                            + timeout / Time.MILLISECOND
                            + " ms: raise it with ClientOptions.withTimeout";
            case TRANSACTION_TIMEOUT ->
                    "the function has twice outlasted the transaction's timeout of "
                            + options.lifetimeNanos() / Time.MILLISECOND
                            + " ms: raise it with TableOptions.withLifetime";
            default -> "that is the limit of attempts: raise it with TableOptions.withAttempts";
        };
    }
}
