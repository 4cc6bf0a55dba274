package seriatim;

/** A job that {@link Tables#work} has taken from a queue. */
public final class Job {
    private final byte[] receipt;
    private final String id;
    private final int attempt;
    private final byte[] payload;

    Job(Decoder in) {
        receipt = in.sized();
        id = in.text();
        attempt = readAttempts(in);
        payload = in.sized();
    }

    static int readAttempts(Decoder in) {
        long attempts = in.varint();
        return attempts < 0 || attempts > Integer.MAX_VALUE ? Integer.MAX_VALUE : (int) attempts;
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

    /** Names this attempt in the worker's requests. */
    byte[] receipt() {
        return receipt;
    }

    @Override
    public String toString() {
        return "Job[" + Text.printable(id) + ", attempt " + attempt + "]";
    }
}
