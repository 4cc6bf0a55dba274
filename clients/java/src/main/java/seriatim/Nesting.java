package seriatim;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Knows which threads are inside the function of a transaction on one database. A write that such a
 * thread commits by itself stays if the transaction fails, and is repeated with each attempt. A
 * read that it makes outside the transaction is not checked for conflicts.
 *
 * <p>A thread that the function has started may be that of a pool, or may work in the background.
 * So its writes are never refused, and its reads are warned of only if it has ended before the
 * function does.
 */
final class Nesting {
    private static final String WAY_OUT = "TableOptions.withIndependent(true)";

    /** By the class of a function, which stands for its place in the program. */
    private static final ClassValue<AtomicBoolean> WARNED =
            new ClassValue<>() {
                @Override
                protected AtomicBoolean computeValue(Class<?> function) {
                    return new AtomicBoolean();
                }
            };

    /** The classes between the program's call of a read and the search for its place. */
    private static final Set<String> READERS =
            Set.of(
                    Nesting.class.getName(),
                    TableRunner.class.getName(),
                    TableReader.class.getName(),
                    Tables.class.getName());

    /** A call of a transaction's function. */
    private static final class Scope {
        /** Cleared at the end, because a pool's thread keeps an inherited scope for ever. */
        private volatile Thread owner = Thread.currentThread();

        /** The places at which the threads that the function has started have read, or null. */
        private volatile Map<Thread, Set<String>> reads;

        synchronized void addRead(String place) {
            // The function's thread may clear the field at any moment.
            Map<Thread, Set<String>> noted = reads;
            if (noted == null) {
                noted = new ConcurrentHashMap<>();
                reads = noted;
            }
            noted.computeIfAbsent(Thread.currentThread(), key -> ConcurrentHashMap.newKeySet())
                    .add(place);
        }
    }

    private final ThreadLocal<Scope> current = new InheritableThreadLocal<>();
    private final Set<String> warnedReads = ConcurrentHashMap.newKeySet();

    /** Calls the function, during which the current thread is inside. */
    <T, E extends Exception> T call(TableFunction<T, E> function, TableTransaction tx) throws E {
        Scope outer = current.get();
        Scope scope = new Scope();
        current.set(scope);
        try {
            return function.apply(tx);
        } finally {
            current.set(outer);
            scope.owner = null;
            if (scope.reads != null) {
                warnOfEndedThreads(scope.reads);
                scope.reads = null;
            }
        }
    }

    private void warnOfEndedThreads(Map<Thread, Set<String>> reads) {
        for (Map.Entry<Thread, Set<String>> read : reads.entrySet()) {
            if (!read.getKey().isAlive()) {
                for (String place : read.getValue()) {
                    warnOfRead(place);
                }
            }
        }
    }

    private boolean isUnnoticed(TableOptions options) {
        Scope scope = current.get();
        return !options.isIndependent() && scope != null && scope.owner == Thread.currentThread();
    }

    /** Refuses a call of the database that commits by itself, if the thread is inside. */
    void refuse(TableOptions options, String call, String alternative) {
        if (isUnnoticed(options)) {
            throw new IllegalArgumentException(
                    String.format(
                            "Tables.%s inside the function of a transaction would commit by"
                                    + " itself: %s, or pass %s if that is intended",
                            call, alternative, WAY_OUT));
        }
    }

    /** Warns of a run that has committed writes, if the thread is inside another's function. */
    void noteCommit(TableOptions options, Class<?> function) {
        if (isUnnoticed(options) && !WARNED.get(function).getAndSet(true)) {
            Log.warn(
                    "a run inside the function of another transaction has committed by itself, so"
                            + " its writes stay even if that transaction fails: pass the"
                            + " transaction on, or pass "
                            + WAY_OUT
                            + " if that is intended",
                    new Throwable("the nested run"));
        }
    }

    /** Takes note of a read that is a transaction of its own, or of a run that has only read. */
    void noteRead(TableOptions options) {
        Scope scope = current.get();
        Thread owner = scope == null ? null : scope.owner;
        if (owner == null || options.isIndependent()) {
            return;
        }
        if (owner == Thread.currentThread()) {
            warnOfRead(placeOfCall());
        } else {
            scope.addRead(placeOfCall());
        }
    }

    private static String placeOfCall() {
        return StackWalker.getInstance()
                .walk(
                        frames ->
                                frames.filter(it -> !READERS.contains(it.getClassName()))
                                        .findFirst())
                .map(Object::toString)
                .orElse("an unknown place");
    }

    private void warnOfRead(String place) {
        if (warnedReads.add(place)) {
            Log.warn(
                    String.format(
                            "a read inside the function of a transaction, at %s, is not part of"
                                + " that transaction, so it sees another snapshot, and a change of"
                                + " what it has read causes no conflict: read through the"
                                + " transaction, or pass %s if that is intended",
                            place, WAY_OUT),
                    null);
        }
    }
}
