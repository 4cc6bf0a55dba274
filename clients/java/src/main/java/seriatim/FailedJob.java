package seriatim;

import java.time.Instant;
import java.util.List;

/** A job that is given up, from {@link Tables#failedJobs}. */
public final class FailedJob {
    private final String id;
    private final int attempts;
    private final Instant failedAt;
    private final String error;
    private final byte[] payload;

    /** The jobs in one reply. The cursor is empty after the last job. */
    record Part(byte[] cursor, List<FailedJob> jobs) {
        Part(Decoder in) {
            this(in.sized(), in.each(FailedJob::new));
        }
    }

    private FailedJob(Decoder in) {
        id = in.text();
        attempts = Job.readAttempts(in);
        failedAt = Instant.ofEpochMilli(in.varint());
        error = in.text();
        payload = in.sized();
    }

    /** The ID for {@link Tables#retryJob} and {@link Tables#cancelJob}. */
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

    /** The number of attempts that were made. */
    public int attempts() {
        return attempts;
    }

    /** The error of the last attempt, with its stack trace. */
    public String error() {
        return error;
    }

    /** The time of the last failure. */
    public Instant failedAt() {
        return failedAt;
    }

    @Override
    public String toString() {
        String firstLine = Text.printable(error.lines().findFirst().orElse(""));
        return "FailedJob[" + Text.printable(id) + ", attempt " + attempts + ": " + firstLine + "]";
    }
}
