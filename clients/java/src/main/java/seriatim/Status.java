package seriatim;

import java.io.Serializable;
import java.util.Locale;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;

/** What the server knows of a transaction. */
public final class Status implements Serializable {
    private static final long serialVersionUID = 1L;

    /** The state of a transaction. */
    public enum State {
        /** It has begun and not ended. */
        OPEN,
        /** Its end is being decided, or is not durable yet. */
        DECIDING,
        /** It is durably committed. */
        COMMITTED,
        /** Its commit failed, and it can be aborted or invalidated. */
        REFUSED,
        /** It ended, and none of its writes remain. */
        ABORTED,
        /** It ended, and snapshots exclude its writes. */
        INVALID,
        /** The server no longer has its outcome, or it never began. */
        FORGOTTEN,
        /** It is an atomic batch, which commits once its writes are applied. */
        RECORDED
    }

    /** Why a transaction is invalid. */
    public enum Cause {
        /** A client invalidated it. */
        REQUESTED,
        /** It passed its deadline. */
        EXPIRED,
        /** Its client did not reconnect in time. */
        DISCONNECTED,
        /** It was settled while it was open. */
        SETTLED,
        /** It was long and aborted. */
        LONG_ABORTED,
        /** A crash left it unaccounted. */
        UNACCOUNTED
    }

    private final State state;
    private final long csn;
    private final Cause cause;

    private Status(State state, long csn, Cause cause) {
        this.state = state;
        this.csn = csn;
        this.cause = cause;
    }

    static Status read(Decoder in) {
        State state = constant(State.values(), in.u8());
        return new Status(
                state,
                state == State.COMMITTED ? in.varint() : 0,
                state == State.INVALID ? constant(Cause.values(), in.u8() - 1) : null);
    }

    /** Both enums are in the order of their tags. */
    private static <E> E constant(E[] values, int index) {
        if (index < 0 || index >= values.length) {
            throw Decoder.malformed("an unknown status");
        }
        return values[index];
    }

    /** The state. */
    public State state() {
        return state;
    }

    /** The commit number, if it is committed. */
    public OptionalLong csn() {
        return state == State.COMMITTED ? OptionalLong.of(csn) : OptionalLong.empty();
    }

    /** The cause, if it is invalid. */
    public Optional<Cause> cause() {
        return Optional.ofNullable(cause);
    }

    /** The outcome, which is unknown unless the state is final. */
    public Outcome outcome() {
        return switch (state) {
            case COMMITTED -> Outcome.COMMITTED;
            case REFUSED, ABORTED, INVALID -> Outcome.NOT_COMMITTED;
            default -> Outcome.UNKNOWN;
        };
    }

    @Override
    public boolean equals(Object other) {
        if (!(other instanceof Status that)) {
            return false;
        }

        return state == that.state && csn == that.csn && cause == that.cause;
    }

    @Override
    public int hashCode() {
        return Objects.hash(state, csn, cause);
    }

    @Override
    public String toString() {
        String detail =
                state == State.COMMITTED
                        ? " as " + Long.toUnsignedString(csn)
                        : cause == null ? "" : ", " + cause;
        return (state + detail).toLowerCase(Locale.ROOT).replace('_', ' ');
    }
}
