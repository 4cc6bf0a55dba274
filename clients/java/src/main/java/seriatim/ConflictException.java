package seriatim;

import java.io.Serializable;
import java.util.Optional;
import java.util.OptionalLong;

/** A transaction that committed after this one began changed one of its keys. Run it again. */
public final class ConflictException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    private final long changeId;
    private final Serializable key;
    private final long csn;
    private final long winner;
    private final String winnerLabel;
    private final String table;
    private final boolean range;

    ConflictException(long changeId, Serializable key, long csn, long winner, String winnerLabel) {
        super(
                "conflict over "
                        + name(changeId, key)
                        + " with "
                        + (csn == 0 ? "a reservation" : "commit " + Long.toUnsignedString(csn))
                        + (winnerLabel.isEmpty()
                                ? ""
                                : " of \"" + Text.printable(winnerLabel) + '"')
                        + ": run the transaction again",
                null,
                true,
                Outcome.NOT_COMMITTED);
        this.changeId = changeId;
        this.key = key;
        this.csn = csn;
        this.winner = winner;
        this.winnerLabel = winnerLabel;
        table = null;
        range = false;
    }

    /** Reads the fields of a table server's failure. */
    ConflictException(String message, boolean retryable, Decoder in) {
        super(message, null, retryable, Outcome.NOT_COMMITTED);
        changeId = 0;
        table = in.text();
        key = in.sized();
        range = in.flag();
        winner = in.u64();
        csn = in.varint();
        winnerLabel = in.text();
    }

    static String name(long changeId, Serializable key) {
        if (key instanceof String string) {
            return '"' + Text.printable(string) + '"';
        }
        return key == null
                ? "change ID " + Long.toHexString(changeId)
                : "0x" + Text.hex((byte[]) key);
    }

    /** The key's table, if the transaction was one of {@link Tables}. */
    public Optional<String> table() {
        return Optional.ofNullable(table);
    }

    /** Whether the key is the prefix of a range that the transaction has scanned. */
    public boolean isRange() {
        return range;
    }

    /** The hash of the key, or 0 for a key of a table. */
    public long changeId() {
        return changeId;
    }

    /** The key, if it was given as text, or is in a table and is UTF-8. */
    public Optional<String> key() {
        if (table != null) {
            return Text.decode((byte[]) key);
        }
        return key instanceof String string ? Optional.of(string) : Optional.empty();
    }

    /** The key, if it was given as bytes, or is in a table. */
    public Optional<byte[]> binaryKey() {
        return key instanceof byte[] array ? Optional.of(array.clone()) : Optional.empty();
    }

    /** The key as a tuple, if it is in a table and is a packed tuple. */
    public Optional<Tuple> keyTuple() {
        try {
            return table == null ? Optional.empty() : Optional.of(Tuple.unpack((byte[]) key));
        } catch (IllegalArgumentException _) {
            return Optional.empty();
        }
    }

    /** The winner's commit number, or 0 if it has reserved the key and not committed yet. */
    public long csn() {
        return csn;
    }

    /** The winner's {@link Transaction#id}, if the server still knows it. */
    public OptionalLong winner() {
        return winner == 0 ? OptionalLong.empty() : OptionalLong.of(winner);
    }

    /** The winner's label, or the empty string. */
    public String winnerLabel() {
        return winnerLabel;
    }
}
