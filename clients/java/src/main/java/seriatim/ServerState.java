package seriatim;

import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** A server's identity and counters. */
public final class ServerState {
    private static final List<String> NAMES =
            List.of(
                    "uptime_ms",
                    "server_time_ms",
                    "sequencer_time_ms",
                    "snapshot",
                    "read_pointer",
                    "csn",
                    "next_pointer",
                    "window_end",
                    "visibility_bound",
                    "open",
                    "invalid",
                    "excluded",
                    "outcomes",
                    "connections",
                    "durable_lsn",
                    "alarms");

    private final byte[] sequencerId;
    private final long bootToken;
    private final boolean durable;
    private final String storage;
    private final String version;
    private final Map<String, Long> numbers = new LinkedHashMap<>();

    ServerState(Decoder in) {
        sequencerId = in.bytes(16);
        bootToken = in.u64();
        durable = (in.u8() & 1) != 0;
        storage = in.text();
        version = in.text();
        NAMES.forEach(name -> numbers.put(name, 0L));
        int count = in.count();
        for (int i = 0; i < count; i++) {
            long number = in.varint();
            if (i < NAMES.size()) {
                numbers.put(NAMES.get(i), number);
            }
        }
    }

    /** The 16 bytes that identify the data directory. */
    public byte[] sequencerId() {
        return sequencerId.clone();
    }

    /** Identifies this run of the server. */
    public long bootToken() {
        return bootToken;
    }

    /** Whether acknowledged commits survive a restart. */
    public boolean durable() {
        return durable;
    }

    /** A description of the server's storage. */
    public String storage() {
        return storage;
    }

    /** The server's version. */
    public String version() {
        return version;
    }

    /**
     * The counters by name, such as {@code csn}, {@code open}, {@code invalid} and {@code alarms}.
     */
    public Map<String, Long> numbers() {
        return Collections.unmodifiableMap(numbers);
    }

    @Override
    public String toString() {
        return "ServerState[version=" + version + ", storage=" + storage + ", " + numbers + "]";
    }
}
