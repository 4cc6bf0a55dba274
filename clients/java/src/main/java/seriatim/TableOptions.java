package seriatim;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/**
 * The options of {@link Tables#run}. Immutable: each {@code with} method returns a changed copy.
 */
public final class TableOptions {
    private static final TableOptions DEFAULTS = new TableOptions(new Values());
    private static final TableOptions READS = DEFAULTS.withSerializable(false);
    private static final long DEFAULT_LIFETIME = 30 * Time.SECOND;
    private static final int IDEMPOTENCY_KEY_BYTES_MAX = 255;

    // The kinds of requests in a claim.
    private static final int RUN = 0;
    private static final int FINGERPRINTED = 1;
    private static final int SINGLE_WRITE = 2;

    /** Reached only through a final field, so options are safe to publish in any way. */
    private static final class Values {
        private boolean serializable = true;
        private long lifetimeMillis;
        private String label = "";
        private int attempts = 32;
        private long deadlineNanos;
        private byte[] idempotencyKey;
        private int requestKind = RUN;
        private long requestHash;
        private byte[] firstResult = new byte[0];
        private boolean independent;
    }

    private final Values values;

    /** A text, which keeps its hash: a commit looks it up three times. */
    private final String ofBegin;

    private TableOptions(Values values) {
        this.values = values;
        ofBegin = values.serializable + " " + values.lifetimeMillis + " " + values.label;
    }

    /** Serializable, with a lifetime of 30 s, the client's label, and 32 attempts. */
    public static TableOptions defaults() {
        return DEFAULTS;
    }

    private TableOptions with(Consumer<Values> change) {
        Values copy = new Values();
        copy.serializable = values.serializable;
        copy.lifetimeMillis = values.lifetimeMillis;
        copy.label = values.label;
        copy.attempts = values.attempts;
        copy.deadlineNanos = values.deadlineNanos;
        copy.idempotencyKey = values.idempotencyKey;
        copy.requestKind = values.requestKind;
        copy.requestHash = values.requestHash;
        copy.firstResult = values.firstResult;
        copy.independent = values.independent;
        change.accept(copy);
        return new TableOptions(copy);
    }

    /**
     * By default a transaction is serializable: it also conflicts over the keys and ranges that it
     * has read. With false it has snapshot isolation, which saves conflicts but allows write skew.
     */
    public TableOptions withSerializable(boolean serializable) {
        return with(copy -> copy.serializable = serializable);
    }

    /** The time until the server ends an attempt: at most 24 h. */
    public TableOptions withLifetime(Duration lifetime) {
        long millis = Arguments.millis("the lifetime", lifetime);
        Arguments.require(
                millis > 0 && millis <= TimeUnit.DAYS.toMillis(1),
                "the lifetime must be positive, and at most 24 h");
        return with(copy -> copy.lifetimeMillis = millis);
    }

    /** The label that conflicts and the feed report, instead of the client's. */
    public TableOptions withLabel(String label) {
        return with(copy -> copy.label = Arguments.label(label));
    }

    /** How often the function runs at most. */
    public TableOptions withAttempts(int attempts) {
        Arguments.require(attempts >= 1, "the number of attempts must be at least 1");
        return with(copy -> copy.attempts = attempts);
    }

    /**
     * The time for the whole run, with all its attempts and pauses. After it, the run fails with an
     * {@link UnavailableException}, or an {@link UnknownOutcomeException} if a commit is in doubt.
     * The function is not interrupted, but its next request fails.
     */
    public TableOptions withDeadline(Duration deadline) {
        return with(copy -> copy.deadlineNanos = Arguments.positiveNanos("the deadline", deadline));
    }

    /**
     * Lets only one transaction with this key of 1 to 255 bytes commit within 24 h. Any other fails
     * with an {@link AlreadyCommittedException}, even in another process.
     *
     * <p>If the key has committed with another request, the error is an {@link
     * IdempotencyKeyReusedException}. A single write is identified by its arguments, and a run by
     * its {@linkplain #withFingerprint(String) fingerprint}.
     */
    public TableOptions withIdempotencyKey(String key) {
        return withIdempotencyKey(Arguments.utf8("the idempotency key", key));
    }

    /** As {@link #withIdempotencyKey(String)}. */
    public TableOptions withIdempotencyKey(Tuple key) {
        return withIdempotencyKey(Objects.requireNonNull(key, "the idempotency key").pack());
    }

    /** As {@link #withIdempotencyKey(String)}. */
    public TableOptions withIdempotencyKey(byte[] key) {
        int length = Objects.requireNonNull(key, "the idempotency key").length;
        Arguments.require(
                length >= 1 && length <= IDEMPOTENCY_KEY_BYTES_MAX,
                "an idempotency key must have 1 to 255 bytes");
        return with(copy -> copy.idempotencyKey = key.clone());
    }

    /**
     * Identifies the request of a run with an idempotency key, for example by the request's body.
     * Only its hash is sent.
     */
    public TableOptions withFingerprint(String request) {
        return withFingerprint(Arguments.utf8("the fingerprint", request));
    }

    /** As {@link #withFingerprint(String)}. */
    public TableOptions withFingerprint(byte[] request) {
        return withRequest(
                FINGERPRINTED, Xxh3.hash(Objects.requireNonNull(request, "the fingerprint")));
    }

    /** For a single write with an idempotency key. */
    TableOptions ofWrite(Encoder write) {
        return withRequest(SINGLE_WRITE, Xxh3.hash(write.toArray()));
    }

    private TableOptions withRequest(int kind, long hash) {
        return with(copy -> {
            copy.requestKind = kind;
            copy.requestHash = hash;
        });
    }

    /**
     * Says that a call is meant to read and commit by itself, even inside the function of a
     * transaction. Any other call of {@link Tables} is refused there.
     */
    public TableOptions withIndependent(boolean independent) {
        return with(copy -> copy.independent = independent);
    }

    int attempts() {
        return values.attempts;
    }

    /** 0 for the server's default. */
    long lifetimeMillis() {
        return values.lifetimeMillis;
    }

    long lifetimeNanos() {
        return lifetimeMillis() == 0 ? DEFAULT_LIFETIME : lifetimeMillis() * Time.MILLISECOND;
    }

    String label() {
        return values.label;
    }

    /** 0 without a deadline. */
    long deadlineNanos() {
        return values.deadlineNanos;
    }

    long deadlineFromNow() {
        return deadlineNanos() == 0 ? Time.NEVER : Time.now() + deadlineNanos();
    }

    /** Null without a key. */
    byte[] idempotencyKey() {
        return values.idempotencyKey;
    }

    boolean hasFingerprint() {
        return values.requestKind == FINGERPRINTED;
    }

    /** Writes the idempotency key, and what identifies its request. */
    Encoder encodeClaim(Encoder out) {
        return out.sized(values.idempotencyKey).u8(values.requestKind).u64(values.requestHash);
    }

    /** For a result that is known before the run, which then needs no request of its own. */
    TableOptions withFirstResult(byte[] result) {
        return with(copy -> copy.firstResult = result);
    }

    /** The result to store when the idempotency key is claimed. */
    byte[] firstResult() {
        return values.firstResult;
    }

    boolean isIndependent() {
        return values.independent;
    }

    /** Whether they would make a transaction differ from the default one. */
    boolean changeTransaction() {
        return !ofBegin().equals(DEFAULTS.ofBegin()) || attempts() != DEFAULTS.attempts();
    }

    /** The options of an attempt that starts now, and whose lifetime must end by a deadline. */
    TableOptions endingBy(long deadline) {
        if (deadline == Time.NEVER || deadline - Time.now() >= lifetimeNanos()) {
            return this;
        }
        return with(copy -> copy.lifetimeMillis = Time.millisUntil(deadline));
    }

    /**
     * These options, with the idempotency key, the fingerprint and the deadline of a view where
     * they have none.
     */
    TableOptions inheritingFrom(TableOptions view) {
        boolean takesKey = idempotencyKey() == null && view.idempotencyKey() != null;
        boolean takesDeadline = deadlineNanos() == 0 && view.deadlineNanos() != 0;
        TableOptions keyed = takesKey ? withIdempotencyKey(view.idempotencyKey()) : this;
        if (!hasFingerprint() && view.hasFingerprint()) {
            keyed = keyed.withRequest(FINGERPRINTED, view.values.requestHash);
        }
        return takesDeadline ? keyed.withDeadline(Duration.ofNanos(view.deadlineNanos())) : keyed;
    }

    /** The options of a read outside a transaction, with the limits of these. */
    TableOptions onlyLimits() {
        if (this == DEFAULTS) {
            return READS;
        }
        return READS.with(copy -> {
            copy.attempts = values.attempts;
            copy.deadlineNanos = values.deadlineNanos;
        });
    }

    /** The options that a spare must share with the transaction that uses it. */
    String ofBegin() {
        return ofBegin;
    }

    void encodeBegin(Encoder out, boolean once, long run, int site) {
        out.u8((values.serializable ? 1 : 0) | (once ? 2 : 0)).varint(values.lifetimeMillis);
        out.varint(values.attempts == 1 ? 0 : run);
        out.varint(Integer.toUnsignedLong(site)).text(values.label);
    }
}
