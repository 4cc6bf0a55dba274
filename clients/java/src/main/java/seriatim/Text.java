package seriatim;

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.Optional;

/** Decodes text, and renders foreign text and bytes for messages. */
final class Text {
    private static final int SHOWN_MAX = 512;

    private Text() {}

    /** Empty unless the bytes are UTF-8. */
    static Optional<String> decode(byte[] bytes) {
        String text = new String(bytes, StandardCharsets.UTF_8);
        // The constructor is much faster than a strict decoder, and marks what it replaces.
        return text.indexOf(0xFFFD) < 0
                        || Arrays.equals(bytes, text.getBytes(StandardCharsets.UTF_8))
                ? Optional.of(text)
                : Optional.empty();
    }

    /** Stored bytes that a caller reads as text. */
    static String of(byte[] bytes) {
        return decode(bytes)
                .orElseThrow(() ->
                        new IllegalArgumentException(
                                "the stored bytes are not UTF-8: read them with the method"
                                        + " whose name ends in Bytes"));
    }

    /** The start of a text, escaped. */
    static String printable(String text) {
        return escaped(text, SHOWN_MAX);
    }

    /** Escapes control characters, which could forge lines in a log. */
    static String escaped(String text) {
        return escaped(text, text.length());
    }

    private static String escaped(String text, int most) {
        StringBuilder out = new StringBuilder();
        text.codePoints()
                .limit(most)
                .forEach(c -> {
                    if (Character.isISOControl(c)) {
                        out.append(String.format("\\x%02x", c));
                    } else {
                        out.appendCodePoint(c);
                    }
                });
        return out.toString();
    }

    static String show(byte[] bytes) {
        return decode(bytes).map(Text::printable).orElseGet(() -> "0x" + hex(bytes));
    }

    /** Shows a key as a tuple if it is one, and is no readable text. */
    static String showKey(byte[] key) {
        Optional<String> text = decode(key);
        if (text.isPresent() && text.get().codePoints().noneMatch(Character::isISOControl)) {
            return show(key);
        }
        try {
            return Tuple.unpack(key).toString();
        } catch (IllegalArgumentException _) {
            return show(key);
        }
    }

    static String hex(byte[] bytes) {
        return HexFormat.of().formatHex(bytes, 0, Math.min(bytes.length, SHOWN_MAX));
    }

    static String reason(Throwable error) {
        return error.getMessage() == null ? error.toString() : error.getMessage();
    }
}
