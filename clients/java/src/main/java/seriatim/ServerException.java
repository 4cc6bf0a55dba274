package seriatim;

import java.util.List;
import java.util.Set;

/** The server refused a request as a whole, with a code from the protocol's table of errors. */
public class ServerException extends SeriatimException {
    static final int FRAME_TOO_LARGE = 1;
    static final int UNKNOWN_OP = 2;
    static final int BAD_VERSION = 3;
    static final int DISK_FULL = 8;
    static final int WRONG_STORE = 10;
    static final int NOT_LEADER = 11;
    static final int UNAUTHORIZED = 12;
    static final int STILL_QUEUED = 16;

    private static final long serialVersionUID = 1L;
    private static final Set<Integer> TRANSIENT = Set.of(7, 9, NOT_LEADER, 13, 14, 15);
    private static final Set<Integer> NO_EFFECT =
            Set.of(
                    FRAME_TOO_LARGE,
                    UNKNOWN_OP,
                    5,
                    6,
                    7,
                    DISK_FULL,
                    NOT_LEADER,
                    UNAUTHORIZED,
                    14,
                    STILL_QUEUED);
    private static final List<String> NAMES =
            List.of(
                    "FrameTooLarge",
                    "UnknownOp",
                    "BadVersion",
                    "NotHello",
                    "Malformed",
                    "LimitExceeded",
                    "Overloaded",
                    "DiskFull",
                    "ShuttingDown",
                    "WrongStore",
                    "NotLeader",
                    "Unauthorized",
                    "LogFailed",
                    "TooManyConnections",
                    "SlowReader",
                    "StillQueued");

    private final int code;
    private final boolean closes;
    private final String text;

    ServerException(int code, boolean closes, String text) {
        super(
                describe(code, Text.printable(text)),
                null,
                TRANSIENT.contains(code) || code == DISK_FULL,
                Outcome.NOT_COMMITTED);
        this.code = code;
        this.closes = closes;
        this.text = text;
    }

    static ServerException read(Decoder in) {
        int code = in.u16();
        boolean closes = (in.u8() & 1) != 0;
        in.varint(); // The message repeats these two numbers.
        in.varint();
        String text = in.text();
        if (code == UNAUTHORIZED) {
            return new UnauthorizedException(closes, text);
        }
        return code == WRONG_STORE
                ? new WrongStoreException(closes, text)
                : new ServerException(code, closes, text);
    }

    private static String describe(int code, String text) {
        if (code == NOT_LEADER) {
            return text.isEmpty()
                    ? "NotLeader: the cluster has no leader"
                    : "NotLeader: the leader is " + text;
        }
        String name = code >= 1 && code <= NAMES.size() ? NAMES.get(code - 1) : "error " + code;
        return text.isEmpty() ? name : name + ": " + text;
    }

    /** The code in the protocol's table of errors. */
    public final int code() {
        return code;
    }

    final boolean closes() {
        return closes;
    }

    /** Whether the client itself sends the request again. */
    final boolean isTransient() {
        return TRANSIENT.contains(code);
    }

    final boolean hadNoEffect() {
        return NO_EFFECT.contains(code);
    }

    /** The address that a redirect names, or the empty string. */
    final String leader() {
        return code == NOT_LEADER ? text : "";
    }
}
