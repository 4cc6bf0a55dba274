package seriatim.adapter;

import seriatim.AlreadyCommittedException;
import seriatim.Batch;
import seriatim.BeginRefusedException;
import seriatim.CancelledException;
import seriatim.CommitRefusedException;
import seriatim.ConditionFailedException;
import seriatim.ConflictException;
import seriatim.ExpiredException;
import seriatim.FeedException;
import seriatim.ForbiddenException;
import seriatim.HeldException;
import seriatim.IdempotencyKeyReusedException;
import seriatim.InvalidRequestException;
import seriatim.LostException;
import seriatim.MalformedReplyException;
import seriatim.NotInProgressException;
import seriatim.Outcome;
import seriatim.SeriatimException;
import seriatim.ServerException;
import seriatim.SnapshotTooOldException;
import seriatim.Status;
import seriatim.StoreException;
import seriatim.StoreRefusedException;
import seriatim.TableAttempt;
import seriatim.TooOldException;
import seriatim.UnauthorizedException;
import seriatim.UnavailableException;
import seriatim.UnknownOutcomeException;
import seriatim.UnsupportedException;
import seriatim.UntrustedException;
import seriatim.WentBackException;
import seriatim.WrongStoreException;

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.CancellationException;
import java.util.function.Function;

/** The client's values and errors in the driver's terms. */
final class Results {
    private static final Map<Class<?>, String> KINDS =
            Map.ofEntries(
                    Map.entry(ConflictException.class, "conflict"),
                    Map.entry(TooOldException.class, "too-old"),
                    Map.entry(SnapshotTooOldException.class, "snapshot-too-old"),
                    Map.entry(LostException.class, "lost"),
                    Map.entry(StoreException.class, "store"),
                    Map.entry(ForbiddenException.class, "forbidden"),
                    Map.entry(UnsupportedException.class, "unsupported"),
                    Map.entry(AlreadyCommittedException.class, "already-committed"),
                    Map.entry(IdempotencyKeyReusedException.class, "idempotency-key-reused"),
                    Map.entry(ConditionFailedException.class, "condition-failed"),
                    Map.entry(FeedException.class, "feed"),
                    Map.entry(InvalidRequestException.class, "invalid-argument"),
                    Map.entry(NumberFormatException.class, "invalid-argument"),
                    Map.entry(HeldException.class, "held"),
                    Map.entry(ExpiredException.class, "expired"),
                    Map.entry(NotInProgressException.class, "not-in-progress"),
                    Map.entry(BeginRefusedException.class, "begin-refused"),
                    Map.entry(CommitRefusedException.class, "commit-refused"),
                    Map.entry(StoreRefusedException.class, "store-refused"),
                    Map.entry(UnavailableException.class, "unavailable"),
                    Map.entry(UnknownOutcomeException.class, "unknown-outcome"),
                    Map.entry(UntrustedException.class, "untrusted"),
                    Map.entry(UnauthorizedException.class, "unauthorized"),
                    Map.entry(WrongStoreException.class, "wrong-store"),
                    Map.entry(ServerException.class, "server"),
                    Map.entry(WentBackException.class, "went-back"),
                    Map.entry(MalformedReplyException.class, "protocol"),
                    Map.entry(IllegalArgumentException.class, "invalid-argument"),
                    Map.entry(CancelledException.class, "cancelled"),
                    Map.entry(CancellationException.class, "cancelled"));

    /** The driver told a function or a participant to fail. */
    static final class Failed extends RuntimeException {
        private static final long serialVersionUID = 1L;

        Failed(String message) {
            super(message);
        }
    }

    private Results() {}

    static String unsigned(long number) {
        return Long.toUnsignedString(number);
    }

    static String unsigned(OptionalLong number) {
        return number.isPresent() ? unsigned(number.getAsLong()) : null;
    }

    static <A, B> List<B> map(List<A> items, Function<? super A, B> function) {
        return items.stream().map(function).toList();
    }

    static String name(Enum<?> constant) {
        return constant.name().toLowerCase(Locale.ROOT).replace('_', '-');
    }

    static Map<String, Object> of(Status status) {
        Map<String, Object> result = new HashMap<>(Map.of("status", name(status.state())));
        status.csn().ifPresent(csn -> result.put("csn", unsigned(csn)));
        return result;
    }

    static Map<String, Object> of(Batch batch) {
        Map<String, String> parts = new HashMap<>();
        batch.parts()
                .forEach(part ->
                        parts.put(part.store(), new String(part.writes(), StandardCharsets.UTF_8)));
        return Map.of(
                "pointer",
                unsigned(batch.id()),
                "version",
                unsigned(batch.version()),
                "parts",
                parts);
    }

    static Map<String, Object> of(TableAttempt attempt) {
        Map<String, Object> result = new HashMap<>();
        result.put("label", attempt.label());
        result.put("attempt", attempt.number());
        result.put("pointer", unsigned(attempt.id()));
        result.put("start_ms", attempt.start().toEpochMilli());
        result.put("duration_ms", attempt.duration().toNanos() / 1e6);
        result.put("error", attempt.error().map(error -> of(error, null).get("kind")).orElse(null));
        result.put("committed", attempt.hasCommitted());
        result.put("will_retry", attempt.willRetry());
        return result;
    }

    static Map<String, Object> of(Throwable error, Outcome outcome) {
        Map<String, Object> result = new HashMap<>();
        boolean failed = error instanceof Failed || error.getCause() instanceof Failed;
        // Where the function of a run has caught an error, the client names it as the cause.
        Throwable typed =
                error instanceof IllegalStateException && error.getCause() != null
                        ? error.getCause()
                        : error;
        result.put("kind", failed ? "failed" : KINDS.getOrDefault(typed.getClass(), "other"));
        result.put("message", error.toString());
        result.put("retryable", error instanceof SeriatimException own && own.retryable());
        if (outcome != null) {
            result.put("outcome", name(outcome));
        }
        if (error instanceof SeriatimException own) {
            own.limit().ifPresent(it -> result.put("limit", name(it)));
        }
        if (error instanceof ConflictException conflict) {
            conflict.key().ifPresent(key -> result.put("key", key));
            conflict.binaryKey().ifPresent(key -> result.put("key", hex(key)));
            conflict.winner().ifPresent(winner -> result.put("winner", unsigned(winner)));
            result.put("label", conflict.winnerLabel());
            result.put("csn", unsigned(conflict.csn()));
            if (conflict.table().isPresent()) {
                result.put("table", conflict.table().get());
                result.put("key", text(conflict.binaryKey().orElseThrow()));
                result.put("range", conflict.isRange());
            }
        } else if (error instanceof FeedException feed) {
            result.put("reason", feed.isCleared() ? "cleared" : name(feed.reason()));
            result.put("position", feed.position().orElse(""));
        } else if (error instanceof AlreadyCommittedException alreadyCommittedException) {
            result.put("result", text(alreadyCommittedException.resultBytes()));
        } else if (error instanceof ConditionFailedException unmet) {
            result.put("condition", name(unmet.condition()));
            result.put("table", unmet.table());
            result.put("key", text(unmet.keyBytes()));
            result.put("exists", unmet.exists());
            result.put("found", unmet.foundBytes().map(Results::text).orElse(null));
            OptionalLong counter = unmet.counter();
            result.put("counter", counter.isPresent() ? Long.toString(counter.getAsLong()) : null);
        } else if (error instanceof CancelledException cancelledException) {
            cancelledException.id().ifPresent(id -> result.put("pointer", unsigned(id)));
        } else if (error instanceof NotInProgressException ended) {
            result.put("status", name(ended.status().state()));
        } else if (error instanceof UnknownOutcomeException unknownOutcomeException) {
            result.put("pointer", unsigned(unknownOutcomeException.id()));
        } else if (error instanceof ServerException answer) {
            result.put("code", answer.code());
        }
        return result;
    }

    static String text(byte[] bytes) {
        String text = new String(bytes, StandardCharsets.UTF_8);
        return text.startsWith("hex:") || !Arrays.equals(bytes, Step.decode(text))
                ? hex(bytes)
                : text;
    }

    private static String hex(byte[] key) {
        return "hex:" + digits(key);
    }

    static String digits(byte[] bytes) {
        StringBuilder out = new StringBuilder();
        for (byte each : bytes) {
            out.append(String.format("%02x", each));
        }
        return out.toString();
    }
}
