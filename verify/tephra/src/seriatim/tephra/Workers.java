package seriatim.tephra;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;

/** Threads that repeat a step until they are stopped. A failed step fails the test. */
final class Workers implements AutoCloseable {
    interface Step {
        void run(int worker) throws Exception;
    }

    private final List<Future<Void>> results = new ArrayList<>();
    private volatile boolean stopping;

    Workers(int count, Step step) {
        for (int index = 0; index < count; index++) {
            int worker = index;
            var result = new FutureTask<>(() -> repeat(worker, step));
            results.add(result);
            new Thread(result, "worker-" + worker).start();
        }
    }

    /** Throws the failure of a worker that has ended. */
    void check() throws ExecutionException, InterruptedException {
        for (Future<Void> result : results) {
            if (result.isDone()) {
                result.get();
            }
        }
    }

    /** Waits for the current steps to end, and throws the failure of any worker. */
    void finish() throws ExecutionException, InterruptedException {
        stopping = true;
        for (Future<Void> result : results) {
            result.get();
        }
    }

    @Override
    public void close() {
        stopping = true;
    }

    private Void repeat(int worker, Step step) throws Exception {
        while (!stopping) {
            step.run(worker);
        }
        return null;
    }
}
