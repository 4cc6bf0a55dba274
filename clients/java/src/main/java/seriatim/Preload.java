package seriatim;

import java.util.List;
import java.util.concurrent.locks.LockSupport;

/**
 * Initializes classes before a call needs them. One whose initializer runs out of stack or memory
 * is unusable for good, in every thread.
 */
final class Preload {
    private Preload() {}

    static void classes() {
        for (Class<?> type :
                List.of(
                        ChangeSet.Kind.class,
                        Lifecycle.class,
                        LockSupport.class,
                        Outcome.class,
                        PointerSet.class,
                        Refusals.class,
                        ServerException.class,
                        ServerState.class,
                        Spares.Plan.class,
                        Status.Cause.class,
                        Status.State.class,
                        TableOptions.class,
                        RunLimit.class,
                        Nesting.class,
                        JobIds.class,
                        FeedFilter.class,
                        FeedException.Reason.class,
                        Commit.Kind.class,
                        TransactionOptions.class,
                        View.class,
                        Xxh3.class)) {
            try {
                Class.forName(type.getName());
            } catch (ClassNotFoundException e) {
                throw new AssertionError(e);
            }
        }
    }
}
