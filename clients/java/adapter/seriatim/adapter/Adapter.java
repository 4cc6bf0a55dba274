package seriatim.adapter;

import seriatim.Transaction;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/** The Java client's adapter for the conformance suite: see verify/conformance/ADAPTER.md. */
public final class Adapter {
    private final Steps steps = new Steps(this);
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final AtomicInteger callNumbers = new AtomicInteger();
    private final Map<Integer, CompletableFuture<Step>> calls = new ConcurrentHashMap<>();
    private final Map<Integer, Step> running = new ConcurrentHashMap<>();

    private Adapter() {}

    /** Serves the driver until the end of the input. */
    public static void main(String[] arguments) throws IOException {
        if (System.getenv("ADAPTER_WARNINGS") == null) {
            // The driver makes participants fail on purpose.
            System.setProperty("java.util.logging.config.file", "/dev/null");
        }
        Adapter adapter = new Adapter();
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))
                .lines()
                .map(Step::new)
                .forEach(adapter::receive);
        System.exit(0);
    }

    private void receive(Step step) {
        if (step.has("fail")) {
            calls.remove(step.number("answer"))
                    .completeExceptionally(new Results.Failed(step.text("fail")));
        } else if (step.has("answer")) {
            calls.remove(step.number("answer")).complete(step);
        } else if (step.text("op").equals("stop")) {
            Optional.ofNullable(running.remove(step.number("step"))).ifPresent(Step::stop);
            write(Map.of("id", step.number("id"), "ok", Map.of()));
        } else {
            running.put(step.number("id"), step);
            if (step.flag("stoppable")) {
                new Thread(() -> execute(step))
                        .start(); // A late interrupt must not hit another step.
            } else {
                threads.execute(() -> execute(step));
            }
        }
    }

    private void execute(Step step) {
        int id = step.number("id");
        try {
            write(Map.of("id", id, "ok", steps.execute(step)));
        } catch (RuntimeException e) {
            write(Map.of("id", id, "error", Results.of(e, step.outcome())));
        }
        running.remove(id);
    }

    /** Calls the driver about a transaction. The future has its answer. */
    CompletableFuture<Void> call(String method, Transaction tx, Map<String, Object> fields) {
        Map<String, Object> all = new HashMap<>(fields);
        all.put("pointer", Results.unsigned(tx.id()));
        return call(method, all).thenApply(_ -> null);
    }

    CompletableFuture<Step> call(String method, Map<String, Object> fields) {
        int number = callNumbers.incrementAndGet();
        CompletableFuture<Step> answer = new CompletableFuture<>();
        calls.put(number, answer);
        Map<String, Object> message = new HashMap<>(fields);
        message.putAll(Map.of("call", number, "method", method));
        write(message);
        return answer;
    }

    private static void write(Map<String, Object> message) {
        System.out.println(Json.format(message));
    }
}
