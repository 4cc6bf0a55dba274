package seriatim;

/**
 * The server's certificate has an untrusted issuer, names another host, or has expired. Or the
 * client does not send its {@linkplain ClientOptions#withToken token} to the address without TLS.
 */
public final class UntrustedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    UntrustedException(Throwable cause) {
        this(
                "the certificate is not trusted; check the CA file and the host name: "
                        + cause.getMessage(),
                cause);
    }

    private UntrustedException(String message, Throwable cause) {
        super(message, cause, false, Outcome.NOT_COMMITTED);
    }

    static UntrustedException ofPlainText() {
        return new UntrustedException(
                "the token would cross the network in plain text: use TLS with"
                    + " ClientOptions.withTls, or pass withTrustNetwork(true) if nobody else can"
                    + " read that network",
                null);
    }
}
