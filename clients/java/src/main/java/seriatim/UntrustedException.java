package seriatim;

/** The server's certificate has an untrusted issuer, names another host, or has expired. */
public final class UntrustedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    UntrustedException(Throwable cause) {
        super(
                "the certificate is not trusted; check the CA file and the host name: "
                        + cause.getMessage(),
                cause,
                false,
                Outcome.NOT_COMMITTED);
    }
}
