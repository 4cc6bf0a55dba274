package seriatim;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;

/** Checks arguments before anything is sent. */
final class Arguments {
    static final int KEY_BYTES_MAX = 16 << 10;

    private static final int NAME_BYTES_MAX = 64;
    private static final int CONSUMER_BYTES_MAX = 55;
    private static final int TOKEN_BYTES_MAX = 16_000;
    private static final int TABLE_BYTES_MAX = 255;
    private static final int CURSOR_BYTES_MAX = 32 << 10;

    private Arguments() {}

    static void require(boolean condition, String message) {
        if (!condition) {
            throw new IllegalArgumentException(message);
        }
    }

    /** Refuses a lone surrogate: as "?" it would stand for another key. */
    static byte[] utf8(String what, String text) {
        Objects.requireNonNull(text, what);
        int at = 0;
        while (at < text.length()) {
            int c = text.codePointAt(at);
            if (c >= Character.MIN_SURROGATE && c <= Character.MAX_SURROGATE) {
                throw new IllegalArgumentException(
                        what + " is not valid Unicode: it has a lone surrogate");
            }
            at += Character.charCount(c);
        }
        return text.getBytes(StandardCharsets.UTF_8);
    }

    /** The server keeps only 64 bytes, and a longer label could exceed the size of a Hello. */
    static String label(String label) {
        utf8("the label", label);
        return label.substring(
                0,
                label.offsetByCodePoints(
                        0, Math.min(NAME_BYTES_MAX, label.codePointCount(0, label.length()))));
    }

    static String storeName(String name) {
        return name("a store's name", name);
    }

    static String holder(String name) {
        return name("a holder's name", name);
    }

    static String consumer(String name) {
        int length = utf8("a consumer's name", name).length;
        require(
                length >= 1 && length <= CONSUMER_BYTES_MAX,
                "a consumer's name must have 1 to 55 bytes");
        return name;
    }

    private static String name(String what, String name) {
        int length = utf8(what, name).length;
        if (length < 1 || length > NAME_BYTES_MAX) {
            throw new IllegalArgumentException(what + " must have 1 to 64 bytes");
        }
        return name;
    }

    static byte[] table(String name) {
        byte[] bytes = utf8("the name of a table or topic", name);
        require(
                bytes.length <= TABLE_BYTES_MAX,
                "the name of a table or topic may have at most 255 bytes");
        return bytes;
    }

    /** The server checks the form of the ID. */
    static byte[] jobId(String id) {
        byte[] bytes = utf8("the ID of a job", id);
        require(bytes.length <= TABLE_BYTES_MAX, "the ID is too long: pass one from enqueueJob");
        return bytes;
    }

    static byte[] key(String key) {
        return key(utf8("the key", key));
    }

    static byte[] key(byte[] key) {
        require(
                Objects.requireNonNull(key, "the key").length <= KEY_BYTES_MAX,
                "a key may have at most 16,384 bytes");
        return key;
    }

    static byte[] key(Tuple key) {
        return key(Objects.requireNonNull(key, "the key").pack());
    }

    /** The bytes of keys of any type, which the caller cannot change any more. */
    static List<byte[]> keys(Collection<?> keys) {
        List<byte[]> checked = new ArrayList<>(keys.size());
        for (Object key : keys) {
            checked.add(anyKey(Objects.requireNonNull(key, "the key")));
        }
        return checked;
    }

    private static byte[] anyKey(Object key) {
        if (key instanceof String string) {
            return key(string);
        }
        if (key instanceof Tuple tuple) {
            return key(tuple);
        }
        if (key instanceof byte[] array) {
            return key(array).clone();
        }
        throw new IllegalArgumentException(
                "a key cannot be a "
                        + key.getClass().getTypeName()
                        + ": pass a String, a byte[] or a Tuple");
    }

    static String cursor(String cursor) {
        require(
                utf8("the cursor", cursor).length <= CURSOR_BYTES_MAX,
                "the cursor is too long: pass that of the page before");
        return cursor;
    }

    static String token(String token) {
        String trimmed = Objects.requireNonNull(token, "token").strip();
        trimmed = trimmed.startsWith("\ufeff") ? trimmed.substring(1).strip() : trimmed;
        require(
                utf8("the token", trimmed).length <= TOKEN_BYTES_MAX,
                "the token is longer than 16,000 bytes");
        return trimmed;
    }

    static long positiveNanos(String what, Duration duration) {
        require(
                !Objects.requireNonNull(duration, what).isNegative() && !duration.isZero(),
                what + " must be positive");
        return duration.getSeconds() >= Time.FOREVER / Time.SECOND
                ? Time.FOREVER
                : duration.toNanos();
    }

    static long nanos(String what, Duration duration) {
        require(
                !Objects.requireNonNull(duration, what).isNegative(),
                what + " must not be negative");
        return duration.isZero() ? 0 : positiveNanos(what, duration);
    }

    static long timeToLiveMillis(Duration timeToLive) {
        positiveNanos("the time to live", timeToLive);
        return millis("the time to live", timeToLive);
    }

    /** Rounds up, because 0 has a meaning of its own. */
    static long millis(String what, Duration duration) {
        require(
                !Objects.requireNonNull(duration, what).isNegative(),
                what + " must not be negative");
        require(duration.getSeconds() < Long.MAX_VALUE / 1000, what + " is too long");
        return duration.plusNanos(Time.MILLISECOND - 1).toMillis();
    }

    /** The commit would come before the work of a future that a function has returned. */
    static void requireNoFuture(Object result, String remedy) {
        if (result instanceof Future || result instanceof CompletionStage) {
            throw new IllegalArgumentException(
                    "the function returned a future, so nothing was committed: " + remedy);
        }
    }
}
