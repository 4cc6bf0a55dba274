package seriatim;

import java.util.Arrays;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;

/**
 * Knows which threads are inside the function of a transaction on one database, through any of its
 * clients. A write that such a thread commits by itself stays if the transaction fails, and is
 * repeated with each attempt. A read that it makes by itself is not checked for conflicts.
 *
 * <p>A thread that the function has started may be that of a pool, and work for another request. So
 * its calls are let through. If it ends before the function does, it was part of the function after
 * all, and the transaction is refused instead.
 */
final class Nesting {
    private static final String WAY_OUT =
            "use the transaction itself, make the call before or after it, or make it on"
                    + " db.withOptions(TableOptions.defaults().withIndependent(true)) if a separate"
                    + " call is intended";

    /** The longest wait for a virtual thread that neither ends nor blocks. */
    private static final int EXIT_MILLIS_MAX = 250;

    private static final ThreadLocal<Scope> CURRENT = new InheritableThreadLocal<>();

    private final byte[] database;

    /** A call of a transaction's function. A pool's thread keeps an inherited one for ever. */
    private static final class Scope {
        private final byte[] database;

        /** For each thread that the function has started, its first call of a client. */
        private final Map<Thread, String> callsOfOthers = new ConcurrentHashMap<>();

        /** Both are null after the function's end. */
        private volatile Thread owner = Thread.currentThread();

        private volatile Scope outer = CURRENT.get();

        Scope(byte[] database) {
            this.database = database;
        }

        void requireNoCallOfAnEndedThread() {
            for (Map.Entry<Thread, String> call : callsOfOthers.entrySet()) {
                if (hasEnded(call.getKey())) {
                    throw new IllegalArgumentException(
                            String.format(
                                    "a thread of the function has called Tables.%s, which was no"
                                            + " part of the transaction, so the transaction has not"
                                            + " committed: %s",
                                    call.getValue(), WAY_OUT));
                }
            }
        }

        void end() {
            owner = null;
            outer = null;
            callsOfOthers.clear();
        }
    }

    Nesting(byte[] database) {
        this.database = database;
    }

    /**
     * An executor with a virtual thread for each task completes the task's future before that
     * thread exits. So a virtual thread that is still running gets the time to exit or to block.
     */
    private static boolean hasEnded(Thread thread) {
        for (int waited = 0; waited < EXIT_MILLIS_MAX; waited++) {
            if (!thread.isVirtual() || thread.getState() != Thread.State.RUNNABLE) {
                break;
            }
            LockSupport.parkNanos(Time.MILLISECOND);
        }
        return !thread.isAlive();
    }

    /** Calls the function, during which the current thread is inside. */
    <T, E extends Exception> T call(TableFunction<T, E> function, TableTransaction tx) throws E {
        Scope scope = new Scope(database);
        CURRENT.set(scope);
        try {
            T result = function.apply(tx);
            scope.requireNoCallOfAnEndedThread();
            return result;
        } finally {
            CURRENT.set(scope.outer);
            scope.end();
        }
    }

    /** Refuses a call of a client that is not independent, if the thread is inside. */
    void refuse(String call) {
        for (Scope scope = CURRENT.get(); scope != null; scope = scope.outer) {
            Thread owner = scope.owner;
            if (owner == null || !Arrays.equals(scope.database, database)) {
                continue;
            }
            if (owner == Thread.currentThread()) {
                throw new IllegalArgumentException(
                        String.format(
                                "Tables.%s inside the function of a transaction would be no part of"
                                        + " that transaction: %s",
                                call, WAY_OUT));
            }
            scope.callsOfOthers.putIfAbsent(Thread.currentThread(), call);
        }
    }
}
