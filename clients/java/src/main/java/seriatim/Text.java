package seriatim;

/** Renders foreign text and bytes for messages. */
final class Text {
    private static final int SHOWN_MAX = 512;

    private Text() {}

    /** Escapes control characters, which could forge lines in a log. */
    static String printable(String text) {
        StringBuilder out = new StringBuilder();
        text.codePoints()
                .limit(SHOWN_MAX)
                .forEach(
                        c -> {
                            if (Character.isISOControl(c)) {
                                out.append(String.format("\\x%02x", c));
                            } else {
                                out.appendCodePoint(c);
                            }
                        });
        return out.toString();
    }

    static String hex(byte[] bytes) {
        StringBuilder out = new StringBuilder();
        for (int i = 0; i < Math.min(bytes.length, SHOWN_MAX); i++) {
            out.append(Character.forDigit(bytes[i] >> 4 & 15, 16))
                    .append(Character.forDigit(bytes[i] & 15, 16));
        }
        return out.toString();
    }

    static String reason(Throwable error) {
        return error.getMessage() == null ? error.toString() : error.getMessage();
    }
}
