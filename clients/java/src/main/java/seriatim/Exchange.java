package seriatim;

import java.util.List;

/**
 * A request that awaits its reply, and the calls that share it. It stays after they have left, to
 * clean up after a late reply.
 */
final class Exchange {
    private final Op op;
    private final List<Call<?>> calls;
    private final long sentAt;
    private final Session.Known known;

    Exchange(Op op, List<Call<?>> calls, long sentAt, Session.Known known) {
        this.op = op;
        this.calls = calls;
        this.sentAt = sentAt;
        this.known = known;
    }

    Op op() {
        return op;
    }

    List<Call<?>> calls() {
        return calls;
    }

    long sentAt() {
        return sentAt;
    }

    Session.Known known() {
        return known;
    }
}
