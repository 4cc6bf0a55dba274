package seriatim;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.TimeUnit;

/**
 * The options of {@link Tables#run}. Immutable: each {@code with} method returns a changed copy.
 */
public final class TableOptions {
    private static final TableOptions DEFAULTS = new TableOptions(false, 0, "", 32);

    private final boolean serializable;
    private final long lifetimeMillis;
    private final String label;
    private final int attempts;

    private TableOptions(boolean serializable, long lifetimeMillis, String label, int attempts) {
        this.serializable = serializable;
        this.lifetimeMillis = lifetimeMillis;
        this.label = label;
        this.attempts = attempts;
    }

    /** Snapshot isolation, a lifetime of 30 s, the client's label, and 32 attempts. */
    public static TableOptions defaults() {
        return DEFAULTS;
    }

    /** A serializable transaction also conflicts over the keys and ranges that it has read. */
    public TableOptions withSerializable(boolean serializable) {
        return new TableOptions(serializable, lifetimeMillis, label, attempts);
    }

    /** The time until the server ends an attempt: at most 24 h. */
    public TableOptions withLifetime(Duration lifetime) {
        long millis = Arguments.millis("the lifetime", lifetime);
        Arguments.require(
                millis > 0 && millis <= TimeUnit.DAYS.toMillis(1),
                "the lifetime must be positive, and at most 24 h");
        return new TableOptions(serializable, millis, label, attempts);
    }

    /** The label that conflicts and the feed report, instead of the client's. */
    public TableOptions withLabel(String label) {
        return new TableOptions(serializable, lifetimeMillis, Arguments.label(label), attempts);
    }

    /** How often the function runs at most. */
    public TableOptions withAttempts(int attempts) {
        Arguments.require(attempts >= 1, "the number of attempts must be at least 1");
        return new TableOptions(serializable, lifetimeMillis, label, attempts);
    }

    int attempts() {
        return attempts;
    }

    long lifetimeMillis() {
        return lifetimeMillis;
    }

    /** The options that a spare must share with the transaction that uses it. */
    List<?> ofBegin() {
        return List.of(serializable, lifetimeMillis, label);
    }

    void encodeBegin(Encoder out, boolean once, long run, int site) {
        out.u8((serializable ? 1 : 0) | (once ? 2 : 0)).varint(lifetimeMillis);
        out.varint(attempts == 1 ? 0 : run).varint(Integer.toUnsignedLong(site)).text(label);
    }
}
