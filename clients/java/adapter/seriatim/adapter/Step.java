package seriatim.adapter;

import seriatim.Outcome;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.function.Supplier;

/** One message from the driver, and the means to stop its work. */
final class Step {
    private final Map<?, ?> fields;
    private final CompletableFuture<Void> stopped = new CompletableFuture<>();
    private Outcome outcome;

    Step(String line) {
        this((Map<?, ?>) Json.parse(line));
    }

    private Step(Map<?, ?> fields) {
        this.fields = fields;
    }

    Step inner(String name) {
        return new Step((Map<?, ?>) fields.get(name));
    }

    static byte[] decode(String text) {
        if (!text.startsWith("hex:")) {
            return text.getBytes(StandardCharsets.UTF_8);
        }
        byte[] bytes = new byte[text.length() / 2 - 2];
        for (int i = 0; i < bytes.length; i++) {
            bytes[i] = (byte) Integer.parseInt(text, 4 + 2 * i, 6 + 2 * i, 16);
        }
        return bytes;
    }

    boolean has(String name) {
        return fields.get(name) != null;
    }

    String text(String name) {
        return (String) fields.get(name);
    }

    boolean flag(String name) {
        return Boolean.TRUE.equals(fields.get(name));
    }

    int number(String name) {
        return ((Double) fields.get(name)).intValue();
    }

    long unsigned(String name) {
        return Long.parseUnsignedLong(text(name));
    }

    Duration millis(String name) {
        return Duration.ofMillis(((Double) fields.get(name)).longValue());
    }

    List<String> texts(String name) {
        return Results.map(list(name), String.class::cast);
    }

    List<?> list(String name) {
        return has(name) ? (List<?>) fields.get(name) : List.of();
    }

    List<Step> inners(String name) {
        return Results.map(list(name), each -> new Step((Map<?, ?>) each));
    }

    Key key(String name) {
        return new Key(fields.get(name));
    }

    List<Key> keys(String name) {
        return Results.map(list(name), Key::new);
    }

    Map<String, byte[]> parts() {
        Map<String, byte[]> parts = new LinkedHashMap<>();
        ((Map<?, ?>) fields.get("parts"))
                .forEach((store, text) ->
                        parts.put(
                                (String) store, ((String) text).getBytes(StandardCharsets.UTF_8)));
        return parts;
    }

    void stop() {
        stopped.complete(null);
    }

    /**
     * Makes a call through the blocking or the asynchronous API, in a way that {@link #stop} ends.
     */
    <T> T call(boolean async, Supplier<T> blocking, Supplier<CompletableFuture<T>> withFuture) {
        if (!async) {
            if (flag("stoppable")) {
                stopped.thenRun(Thread.currentThread()::interrupt);
            }
            return blocking.get();
        }
        CompletableFuture<T> future = withFuture.get();
        stopped.thenRun(() -> future.cancel(true));
        try {
            return future.join();
        } catch (CompletionException e) {
            throw (RuntimeException) e.getCause();
        }
    }

    void perform(boolean async, Runnable blocking, Supplier<CompletableFuture<Void>> withFuture) {
        call(
                async,
                () -> {
                    blocking.run();
                    return null;
                },
                withFuture);
    }

    /** What the client says of the step's transaction, or null. */
    Outcome outcome() {
        return outcome;
    }

    void setOutcome(Outcome known) {
        outcome = known;
    }
}
