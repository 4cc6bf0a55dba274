package seriatim;

import java.nio.charset.StandardCharsets;

/** The reply to a Hello. */
final class Welcome {
    /** The feature bits that a sequencer must have. */
    static final long SEQUENCER_FEATURES = 0b1101_1011_1111;

    private static final long TABLES = 64;

    /** Asks a table server to tell a follower the token of each commit. */
    private static final int WISH_TOKEN_NAMES = 2;

    /**
     * Asks a sequencer to keep the session through a restart or a failover. That needs {@link
     * Link#heartbeat}.
     */
    private static final int WISH_LASTING_SESSION = 4;

    /** The time within which the client of a lasting session has to give up a silent server. */
    private static final long LASTING_SILENCE_MAX = 6 * Time.SECOND;

    static final int VERSION = 1;

    private final byte[] sequencerId;
    private final long boot;
    private final long bodyLimit;
    private final long beginLimit;
    private final long snapshotAge;
    private final long gracePeriod;
    private final long features;

    Welcome(Decoder in) {
        int version = in.u16();
        if (version != VERSION) {
            throw Decoder.malformed("protocol version " + version);
        }
        sequencerId = in.bytes(16);
        boot = in.u64();
        in.u64(); // server time
        bodyLimit = Math.min(in.u32(), Frames.BODY_MAX);
        in.u32(); // change set limit
        beginLimit = in.u32();
        snapshotAge = in.u32() * Time.MILLISECOND;
        gracePeriod = in.u32() * Time.MILLISECOND;
        features = in.remaining() >= 8 ? in.u64() : 0;
    }

    long boot() {
        return boot;
    }

    static byte[] hello(long session, byte[] sequencerId, ClientOptions options) {
        Encoder out = new Encoder();
        int start = out.startFrame(Op.HELLO, 0, 1);
        out.bytes("SRTM".getBytes(StandardCharsets.US_ASCII))
                .u16(VERSION)
                .u16(VERSION)
                .u64(session);
        if (sequencerId == null) {
            out.u8(0);
        } else {
            out.u8(1).bytes(sequencerId);
        }
        out.text(options.label()).text(options.token());
        if (options.isForTables()) {
            out.u8(WISH_TOKEN_NAMES);
        } else if (options.silenceTimeout() <= LASTING_SILENCE_MAX - options.replyTimeout()) {
            out.u8(WISH_LASTING_SESSION);
        }
        out.endFrame(start);
        return out.toArray();
    }

    byte[] sequencerId() {
        return sequencerId;
    }

    long bodyLimit() {
        return bodyLimit;
    }

    long beginLimit() {
        return beginLimit;
    }

    long snapshotAge() {
        return snapshotAge;
    }

    long gracePeriod() {
        return gracePeriod;
    }

    boolean hasTables() {
        return (features & TABLES) != 0;
    }

    boolean hasSequencerFeatures() {
        return (features & SEQUENCER_FEATURES) == SEQUENCER_FEATURES;
    }
}
