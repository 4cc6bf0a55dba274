package seriatim;

import java.util.Arrays;

/** A key of a table. Reading it as what it is not throws {@link IllegalArgumentException}. */
public final class TableKey {
    private final byte[] key;

    TableKey(byte[] key) {
        this.key = key;
    }

    /** The key, as text. */
    public String text() {
        return Text.of(key);
    }

    /** The key, as a tuple. */
    public Tuple tuple() {
        return Tuple.unpack(key);
    }

    /** A copy of the key. */
    public byte[] toBytes() {
        return key.clone();
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof TableKey tableKey && Arrays.equals(key, tableKey.key);
    }

    @Override
    public int hashCode() {
        return Arrays.hashCode(key);
    }

    @Override
    public String toString() {
        return Text.showKey(key);
    }
}
