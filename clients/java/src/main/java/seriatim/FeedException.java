package seriatim;

import java.util.Optional;

/** The feed does not go on from a follower's position. */
public final class FeedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    /** Why the feed does not go on. */
    public enum Reason {
        /** The entries are no longer kept: take a {@linkplain Follower#firstCopy first copy}. */
        GONE,
        /** The feed was restored from a backup. */
        RESTORED,
        /** The message has the reason. */
        OTHER
    }

    private final Reason reason;
    private final String position;

    FeedException(String message, boolean retryable, Decoder in) {
        super(message, null, retryable, Outcome.NOT_COMMITTED);
        int code = in.u8();
        reason = code == 1 ? Reason.GONE : code == 2 ? Reason.RESTORED : Reason.OTHER;
        position = in.text();
    }

    /** Why the feed does not go on. */
    public Reason reason() {
        return reason;
    }

    /** The position at which the feed now starts, or was restored. */
    public Optional<String> position() {
        return position.isEmpty() ? Optional.empty() : Optional.of(position);
    }
}
