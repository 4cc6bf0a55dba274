package seriatim;

import java.nio.ByteBuffer;
import java.util.Optional;
import java.util.OptionalLong;

/**
 * A {@linkplain TableTransaction#insert(String, String, String) condition} has not held at the
 * commit, so the transaction has written nothing.
 */
public final class ConditionFailedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    /** A kind of condition. The order is that of the protocol's codes. */
    public enum Condition {
        /** That of {@code insert}. */
        INSERT,
        /** That of {@code expectAbsent}. */
        ABSENT,
        /** That of {@code expectPresent}. */
        PRESENT,
        /** That of {@code expect}. */
        VALUE,
        /** The lower bound of an add. */
        FLOOR,
        /** The upper bound of an add. */
        CEILING
    }

    private final Condition condition;
    private final String table;
    private final byte[] key;
    private final boolean exists;
    private final byte[] found;

    ConditionFailedException(String message, Decoder in) {
        super(message, null, false, Outcome.NOT_COMMITTED);
        int code = in.u8();
        if (code >= Condition.values().length) {
            throw Decoder.malformed("an unknown kind of condition");
        }
        condition = Condition.values()[code];
        table = in.text();
        key = in.sized();
        exists = in.flag();
        found = in.optional();
    }

    /** The kind of the condition. */
    public Condition condition() {
        return condition;
    }

    /** The table. */
    public String table() {
        return table;
    }

    /** The key, as text. */
    public String key() {
        return Text.of(key);
    }

    /** A copy of the key. */
    public byte[] keyBytes() {
        return key.clone();
    }

    /** Whether the key had a value. */
    public boolean exists() {
        return exists;
    }

    /** That value as text, unless it has over 64 KiB or the token may not read the table. */
    public Optional<String> found() {
        return foundBytes().map(Text::of);
    }

    /** As {@link #found()}, as a copy of the bytes. */
    public Optional<byte[]> foundBytes() {
        return Optional.ofNullable(found).map(byte[]::clone);
    }

    /** After a floor or a ceiling, the counter before the add, unless it is beyond 64 bits. */
    public OptionalLong counter() {
        if (condition != Condition.FLOOR && condition != Condition.CEILING) {
            return OptionalLong.empty();
        } else if (found != null && found.length == Long.BYTES) {
            return OptionalLong.of(ByteBuffer.wrap(found).getLong());
        }
        return exists ? OptionalLong.empty() : OptionalLong.of(0);
    }
}
