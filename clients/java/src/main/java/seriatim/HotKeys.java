package seriatim;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Remembers, for each function of {@code run}, the key of its last conflict, for as long as its
 * transactions keep changing that key.
 */
final class HotKeys {
    /**
     * Consecutive commits of one key after which the next transaction is expected to change it too.
     */
    private static final int COMMITS_MIN = 2;

    private static final int FUNCTIONS_MAX = 1024;

    private record Hot(long id, int commits) {}

    /** By class, which all instances of one lambda share. A lost update costs one more conflict. */
    private final Map<Class<?>, Hot> byFunction = new ConcurrentHashMap<>();

    /** The queue for a first attempt, or null. */
    Long queueFor(Class<?> function) {
        Hot hot = byFunction.get(function);
        return hot != null && hot.commits >= COMMITS_MIN ? Long.valueOf(hot.id) : null;
    }

    void committed(Class<?> function, ChangeSet changes) {
        byFunction.computeIfPresent(
                function,
                (_, hot) ->
                        changes.contendsFor(hot.id)
                                ? new Hot(hot.id, Math.min(hot.commits + 1, COMMITS_MIN))
                                : null);
    }

    void conflicted(Class<?> function, long id) {
        if (byFunction.size() >= FUNCTIONS_MAX) {
            byFunction.clear(); // Functions that are still hot return with their next conflict.
        }
        byFunction.merge(function, new Hot(id, 0), (old, fresh) -> old.id == id ? old : fresh);
    }
}
