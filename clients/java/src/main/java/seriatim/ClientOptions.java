package seriatim;

import java.nio.file.Path;
import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.Executor;
import java.util.function.Consumer;

import javax.net.ssl.SSLContext;

/** The settings of a client. Immutable: each {@code with} method returns a changed copy. */
public final class ClientOptions {
    private static final ClientOptions DEFAULTS = new ClientOptions(new Values());

    /** Reached only through a final field, so options are safe to publish in any way. */
    private static final class Values {
        private String label = "";
        private String token = "";
        private long timeout;
        private long replyTimeout = 5 * Time.SECOND;
        private long silenceTimeout = Time.SECOND;
        private byte[] sequencerId;
        private Tls tls;
        private boolean trustsNetwork;
        private Executor executor;
        private Consumer<TableAttempt> attemptListener;
        private boolean tables;
    }

    private final Values values;

    private ClientOptions(Values values) {
        this.values = values;
    }

    /** No label, token or TLS, and the default timeouts. */
    public static ClientOptions defaults() {
        return DEFAULTS;
    }

    private ClientOptions with(Consumer<Values> change) {
        Values copy = new Values();
        copy.label = values.label;
        copy.token = values.token;
        copy.timeout = values.timeout;
        copy.replyTimeout = values.replyTimeout;
        copy.silenceTimeout = values.silenceTimeout;
        copy.sequencerId = values.sequencerId;
        copy.tls = values.tls;
        copy.trustsNetwork = values.trustsNetwork;
        copy.executor = values.executor;
        copy.attemptListener = values.attemptListener;
        copy.tables = values.tables;
        change.accept(copy);
        return new ClientOptions(copy);
    }

    /**
     * Names the client's transactions in conflicts and for operators. The server keeps 64 bytes.
     */
    public ClientOptions withLabel(String label) {
        return with(copy -> copy.label = Arguments.label(label));
    }

    /**
     * Authenticates the client. Surrounding whitespace and a byte-order mark are removed. No error
     * shows it. Without TLS, the client sends it only to a loopback address or a Unix socket, and
     * refuses any other address with an {@link UntrustedException}.
     */
    public ClientOptions withToken(String token) {
        return with(copy -> copy.token = Arguments.token(token));
    }

    /**
     * Lets the client send its token without TLS to any address. Whoever can read the network can
     * then use the token.
     */
    public ClientOptions withTrustNetwork(boolean trustsNetwork) {
        return with(copy -> copy.trustsNetwork = trustsNetwork);
    }

    /**
     * The deadline of every call. Without it, that is 10 s, and {@link Client#connect} gives up
     * after 1 s if nothing listens.
     */
    public ClientOptions withTimeout(Duration timeout) {
        return with(copy -> copy.timeout = Arguments.positiveNanos("the timeout", timeout));
    }

    /**
     * A connection that leaves a request unanswered for this long is replaced; one to a table
     * server only if a ping stays unanswered too. The default is 5 s.
     */
    public ClientOptions withReplyTimeout(Duration timeout) {
        return with(
                copy -> copy.replyTimeout = Arguments.positiveNanos("the reply timeout", timeout));
    }

    /**
     * If there are other candidates, a server that owes a reply is pinged after this much silence,
     * and left after twice as much. While transactions are open, a sequencer is pinged even if it
     * owes no reply or is the only candidate. The default is 1 s. If this and the reply timeout
     * exceed 6 s together, a restart of the sequencer or a failover leaves the open transactions to
     * their timeouts, also if this client has crashed.
     */
    public ClientOptions withSilenceTimeout(Duration timeout) {
        return with(copy ->
                copy.silenceTimeout = Arguments.positiveNanos("the silence timeout", timeout));
    }

    /**
     * Accepts only the sequencer with this {@linkplain ServerState#sequencerId ID}. By default,
     * that is the first one reached.
     */
    public ClientOptions withSequencerId(byte[] id) {
        Arguments.require(id.length == 16, "a sequencer ID has 16 bytes");
        return with(copy -> copy.sequencerId = id.clone());
    }

    /** Uses TLS, and trusts the runtime's certificates. */
    public ClientOptions withTls() {
        return with(copy -> copy.tls = Tls.system());
    }

    /**
     * Uses TLS, and trusts only the certificates in this file: PEM or DER, at most 4 MiB. The file
     * is read now.
     */
    public ClientOptions withTls(Path caFile) {
        return with(copy -> copy.tls = Tls.trusting(caFile));
    }

    /**
     * Uses TLS with this context. The host name is checked too, unless its trust manager is an
     * {@link javax.net.ssl.X509ExtendedTrustManager} of your own, which must do that itself.
     */
    public ClientOptions withTls(SSLContext context) {
        return with(copy -> copy.tls = Tls.of(Objects.requireNonNull(context, "context")));
    }

    /**
     * For a {@link Client}: completes futures and runs the functions and participants of
     * asynchronous calls. The default is the client's own pool of daemon threads, which grows as
     * needed.
     */
    public ClientOptions withExecutor(Executor executor) {
        return with(copy -> copy.executor = Objects.requireNonNull(executor, "executor"));
    }

    /**
     * For {@link Tables}: is called after each attempt of a transaction, in the thread that has
     * made it. What the listener throws is logged, and does not change the outcome.
     */
    public ClientOptions withAttemptListener(Consumer<TableAttempt> listener) {
        return with(copy -> copy.attemptListener = Objects.requireNonNull(listener, "listener"));
    }

    /** Null unless the user has set one. */
    Consumer<TableAttempt> attemptListener() {
        return values.attemptListener;
    }

    ClientOptions forTables() {
        return with(copy -> copy.tables = true);
    }

    /** Whether the client needs a table server, and not a sequencer. */
    boolean isForTables() {
        return values.tables;
    }

    String label() {
        return values.label;
    }

    String token() {
        return values.token;
    }

    /** Whether a Hello would show the token to a network that the program does not trust. */
    boolean needsLocalServer() {
        return !values.token.isEmpty() && values.tls == null && !values.trustsNetwork;
    }

    boolean hasTimeout() {
        return values.timeout != 0;
    }

    long timeout() {
        return hasTimeout() ? values.timeout : 10 * Time.SECOND;
    }

    long replyTimeout() {
        return values.replyTimeout;
    }

    long silenceTimeout() {
        return values.silenceTimeout;
    }

    byte[] sequencerId() {
        return values.sequencerId;
    }

    Tls tls() {
        return values.tls;
    }

    /** Null unless the user has set one. */
    Executor executor() {
        return values.executor;
    }

    @Override
    public String toString() {
        return "ClientOptions[label="
                + label()
                + ", timeout="
                + Duration.ofNanos(timeout())
                + ", tls="
                + (tls() != null)
                + ", token="
                + (token().isEmpty() ? "none" : "hidden")
                + "]";
    }
}
