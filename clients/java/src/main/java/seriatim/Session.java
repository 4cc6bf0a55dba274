package seriatim;

import java.security.SecureRandom;
import java.util.Arrays;

/** What a client knows across its connections. The engine's lock guards it. */
final class Session {
    private final long id = new SecureRandom().nextLong();
    private final ClientOptions options;
    private byte[] sequencerId;
    private volatile Welcome server;
    private View base;

    /** Counts the mismatches. A delta that was requested before one must not become the base. */
    private int mismatches;

    // The highest values seen in replies. Replies to later requests must not go back.
    private long pointer;
    private long csn;

    /** What was known when a request was sent. Its reply is read against that. */
    final class Known {
        private final View baseThen = base;
        private final int mismatchesThen = mismatches;
        private final long pointerThen = pointer;
        private final long csnThen = csn;

        /** The snapshot to name in the request, or null. */
        View base() {
            return baseThen;
        }

        /** Reads the first of {@code count} new pointers. */
        long readPointers(Decoder in, long count) {
            long first = in.u64();
            if (in.varint() != count || Long.compareUnsigned(first + count - 1, first) < 0) {
                throw Decoder.malformed("other pointers than were requested");
            }
            if (Long.compareUnsigned(first, pointerThen) <= 0) {
                throw wentBack("pointer", first, pointerThen);
            }
            sawPointer(first + count - 1);
            return first;
        }

        /**
         * Reads a snapshot. After a mismatch it returns null, and the next request names no base.
         */
        View readView(Decoder in) {
            View view = View.read(in, baseThen, base);
            if (view == null) {
                dropBase();
                return null;
            }
            if (Long.compareUnsigned(view.csn(), csnThen) < 0) {
                throw wentBack("a snapshot of commit", view.csn(), csnThen);
            }
            sawCommit(view.csn());
            if (mismatchesThen == mismatches && view.supersedes(base)) {
                base = view;
            }
            return view;
        }
    }

    Session(ClientOptions options) {
        this.options = options;
        sequencerId = options.sequencerId();
    }

    byte[] hello() {
        return Welcome.hello(id, sequencerId, options);
    }

    /** Pins the sequencer ID: another sequencer lacks this one's decisions. */
    void welcome(Welcome welcome) {
        if (welcome.hasTables() != options.isForTables()) {
            throw new WrongStoreException(
                    true,
                    welcome.hasTables()
                            ? "this is a table server: call Tables.open, or give Client.connect the"
                                    + " address of a sequencer (port 7600 by default)"
                            : "this is a sequencer: call Client.connect, or give Tables.open the"
                                    + " address of `seriatim tables serve` (port 7650 by default)");
        }
        if (!welcome.hasTables() && !welcome.hasSequencerFeatures()) {
            throw new ServerException(
                    ServerException.BAD_VERSION,
                    true,
                    "the server is too old for this client: upgrade the server");
        }
        if (sequencerId != null && !Arrays.equals(sequencerId, welcome.sequencerId())) {
            throw new WrongStoreException(
                    true, "the server has another sequencer ID: check the address");
        }
        sequencerId = welcome.sequencerId();
        server = welcome;
    }

    /** The latest server, or null before the first connection. It needs no lock. */
    Welcome server() {
        return server;
    }

    /** The highest pointer seen. */
    long pointer() {
        return pointer;
    }

    Known known() {
        return new Known();
    }

    private void dropBase() {
        base = null;
        mismatches++;
    }

    void sawPointer(long issued) {
        pointer = max(pointer, issued);
    }

    void sawCommit(long number) {
        csn = max(csn, number);
    }

    Status readStatus(Decoder in) {
        Status status = Status.read(in);
        in.end();
        status.csn().ifPresent(this::sawCommit);
        return status;
    }

    static long max(long a, long b) {
        return Long.compareUnsigned(a, b) < 0 ? b : a;
    }

    private static WentBackException wentBack(String what, long received, long before) {
        return new WentBackException(
                "received "
                        + what
                        + " "
                        + Long.toUnsignedString(received)
                        + " after "
                        + Long.toUnsignedString(before)
                        + ": the server has lost acknowledged state. Stop, and check its disk and"
                        + " data directory");
    }
}
