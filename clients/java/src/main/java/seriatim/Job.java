package seriatim;

/** A job that {@link Tables#work} has leased from a queue. */
public final class Job {
    private final byte[] key;
    private final String id;
    private final int attempt;
    private final byte[] payload;

    Job(Decoder in) {
        key = in.sized();
        id = in.text();
        long attempts = in.varint();
        attempt = attempts < 0 || attempts > Integer.MAX_VALUE ? Integer.MAX_VALUE : (int) attempts;
        payload = in.sized();
    }

    /** The same in every attempt, so another system can use it to recognise a repetition. */
    public String id() {
        return id;
    }

    /** The payload, as text. */
    public String payload() {
        return Text.of(payload);
    }

    /** The payload. The array is the caller's, and the same at each call. */
    public byte[] payloadBytes() {
        return payload;
    }

    /** The number of this attempt, from 1. */
    public int attempt() {
        return attempt;
    }

    /** The job's key in its queue, until another worker takes the job over. */
    byte[] key() {
        return key;
    }

    @Override
    public String toString() {
        return "Job[" + Text.printable(id) + ", attempt " + attempt + "]";
    }
}
