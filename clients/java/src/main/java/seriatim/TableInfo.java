package seriatim;

import java.time.Duration;
import java.util.Optional;

/** A table's name and kind. */
public final class TableInfo {
    private final String name;
    private final boolean counters;
    private final Duration timeToLive;

    TableInfo(Decoder in) {
        name = in.text();
        counters = in.flag();
        timeToLive = in.flag() ? Duration.ofMillis(in.varint() & Long.MAX_VALUE) : null;
    }

    /** The table's name. */
    public String name() {
        return name;
    }

    /** Whether its values are counters. */
    public boolean hasCounters() {
        return counters;
    }

    /** The time after which its values expire, if they do. */
    public Optional<Duration> timeToLive() {
        return Optional.ofNullable(timeToLive);
    }

    @Override
    public String toString() {
        return Text.printable(name);
    }
}
