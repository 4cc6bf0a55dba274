package seriatim;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.util.List;

import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.TrustManagerFactory;

/**
 * Which servers a client trusts. Errors never show a file's content, which could be a private key.
 */
final class Tls {
    private static final int FILE_BYTES_MAX = 4 << 20;
    private static final String BEGIN = "-----BEGIN CERTIFICATE-----";

    private final SSLContext context;
    private final boolean isUsers;

    private Tls(SSLContext context, boolean isUsers) {
        this.context = context;
        this.isUsers = isUsers;
    }

    static Tls of(SSLContext context) {
        try {
            context.createSSLEngine();
        } catch (IllegalStateException e) {
            throw new IllegalArgumentException(
                    "the SSLContext is not ready: call its init first", e);
        }
        return new Tls(context, true);
    }

    static Tls system() {
        try {
            return new Tls(SSLContext.getDefault(), false);
        } catch (GeneralSecurityException e) {
            throw new IllegalStateException(
                    "the runtime's TLS settings are unusable: check the javax.net.ssl properties",
                    e);
        }
    }

    static Tls trusting(Path file) {
        Arguments.require(
                !file.toString().contains("-----"),
                "give the path of the CA file, not its content");
        byte[] data;
        try (InputStream in = Files.newInputStream(file)) {
            data = in.readNBytes(FILE_BYTES_MAX + 1);
        } catch (IOException e) {
            throw new IllegalArgumentException("cannot read the CA file " + file + ": " + e, e);
        }
        Arguments.require(
                data.length <= FILE_BYTES_MAX,
                "the CA file " + file + " is larger than 4 MiB: check the path");
        String text = new String(data, StandardCharsets.UTF_8).replace("\ufeff", "");
        // The runtime reads PEM and DER, but no byte-order mark.
        byte[] content = text.contains(BEGIN) ? text.getBytes(StandardCharsets.UTF_8) : data;
        try {
            KeyStore roots = KeyStore.getInstance(KeyStore.getDefaultType());
            roots.load(null, null);
            for (Certificate root :
                    CertificateFactory.getInstance("X.509")
                            .generateCertificates(new ByteArrayInputStream(content))) {
                roots.setCertificateEntry("root " + roots.size(), root);
            }
            // The runtime skips a truncated last certificate silently.
            if (roots.size() < Math.max(1, text.split(BEGIN, -1).length - 1)) {
                throw new CertificateException();
            }
            TrustManagerFactory trust =
                    TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(roots);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            return new Tls(context, false);
        } catch (GeneralSecurityException | IOException _) {
            throw new IllegalArgumentException("the CA file " + file + " " + whyUnusable(data));
        }
    }

    private static String whyUnusable(byte[] data) {
        String bytes = new String(data, StandardCharsets.ISO_8859_1);
        if (bytes.startsWith("\377\376") || bytes.startsWith("\376\377")) {
            return "is UTF-16: save it as UTF-8";
        }
        if (bytes.contains("PRIVATE KEY-----")) {
            return "contains a private key: give a file that has only certificates";
        }
        return bytes.contains(BEGIN)
                ? "contains a certificate that is truncated or has lost its line breaks: copy the"
                        + " file again"
                : "contains no valid certificate in PEM or DER format";
    }

    /** Whether the context is the user's own. */
    boolean isUsers() {
        return isUsers;
    }

    /** With {@code ownCheck}, the caller must call {@link HostNames#check} after the handshake. */
    SSLEngine engineFor(Address address, boolean ownCheck) {
        SSLEngine engine = context.createSSLEngine(address.host(), address.port());
        engine.setUseClientMode(true);
        SSLParameters parameters = engine.getSSLParameters();
        parameters.setEndpointIdentificationAlgorithm(ownCheck ? null : "HTTPS");
        if (ownCheck) {
            parameters.setServerNames(List.of(HostNames.serverName(address.host())));
        }
        engine.setSSLParameters(parameters);
        return engine;
    }

    /** The runtime ignores the dates of a certificate that is itself a trusted root. */
    void checkDates(SSLEngine engine) throws SSLException {
        if (isUsers) {
            return;
        }
        try {
            ((X509Certificate) engine.getSession().getPeerCertificates()[0]).checkValidity();
        } catch (CertificateException e) {
            throw new SSLException("it has expired or is not valid yet: " + e.getMessage(), e);
        }
    }
}
