package seriatim;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The stores that a client has registered. The server forgets no invalid transaction that one of
 * them may hold. Threads may register one name twice, which is harmless.
 */
final class Stores {
    /** Stands for the stores that have no name. Nobody cleans it. */
    private static final String PLACEHOLDER = "unregistered participants";

    private final Set<String> registered = ConcurrentHashMap.newKeySet();

    /** Whether the program registers its stores itself. */
    private volatile boolean told;

    /** Waits until the store of a participant is registered. Its name may be null. */
    void ensure(Engine engine, long timeout, String storeName) {
        String name = storeName == null ? PLACEHOLDER : storeName;
        if (!(storeName == null && told) && !registered.contains(name)) {
            register(engine, timeout, name, false).await();
        }
    }

    Operation<Boolean> register(Engine engine, long timeout, String name, boolean byProgram) {
        return Operation.of(
                new SimpleCall<>(
                        engine,
                        timeout,
                        Op.REGISTER_STORE,
                        new Encoder().text(Arguments.storeName(name)),
                        in -> {
                            Refusals.checkStore(in);
                            registered.add(name);
                            told |= byProgram;
                            return in.flag();
                        }));
    }
}
