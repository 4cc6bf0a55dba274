package seriatim;

import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The stores that a client has registered. The server forgets no invalid transaction that one of
 * them may hold. Threads may register one name twice, which is harmless.
 */
final class Stores {
    /** Stands for the stores that have no name. Nobody cleans it. */
    private static final String PLACEHOLDER = "unregistered participants";

    /** For how long a registration is trusted. It may be removed, or lost in a restore. */
    private static final long TRUSTED = 5 * Time.SECOND;

    /** For each name, the moment before the latest request that succeeded. */
    private final Map<String, Moment> asked = new ConcurrentHashMap<>();

    private final Set<String> ofProgram = ConcurrentHashMap.newKeySet();

    private volatile boolean hasNamed;

    /** A time in one run of the server. */
    private static final class Moment {
        private final long boot;
        private final long time = Time.now();

        Moment(Engine engine) {
            Welcome server = engine.session().server();
            boot = server == null ? 0 : server.boot();
        }
    }

    /** Whether a store other than the placeholder was registered. */
    boolean hasNamed() {
        return hasNamed;
    }

    /** Waits until the stores of a participant are registered. Its store name may be null. */
    void ensure(Engine engine, long timeout, String storeName) {
        if (storeName != null || ofProgram.isEmpty()) {
            renew(engine, timeout, storeName == null ? PLACEHOLDER : storeName);
        } else {
            ofProgram.forEach(name -> renew(engine, timeout, name));
        }
    }

    private void renew(Engine engine, long timeout, String name) {
        Moment then = asked.get(name);
        Moment now = new Moment(engine);
        if (then == null || then.boot != now.boot || now.time - then.time >= TRUSTED) {
            register(engine, timeout, name, false).await();
        }
    }

    Operation<Boolean> register(Engine engine, long timeout, String name, boolean byProgram) {
        Moment now = new Moment(engine);
        return Operation.of(
                new SimpleCall<>(
                        engine,
                        timeout,
                        Op.REGISTER_STORE,
                        new Encoder().text(Arguments.storeName(name)),
                        in -> {
                            Refusals.checkStore(in);
                            asked.put(name, now);
                            if (!name.equals(PLACEHOLDER)) {
                                hasNamed = true;
                            }
                            if (byProgram) {
                                ofProgram.add(name);
                            }
                            return in.flag();
                        }));
    }
}
