package seriatim;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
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
import java.util.Base64;
import java.util.List;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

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
    private static final Pattern PEM =
            Pattern.compile(BEGIN + "([A-Za-z0-9+/=\\s]+)-----END CERTIFICATE-----");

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
        try {
            KeyStore roots = KeyStore.getInstance(KeyStore.getDefaultType());
            roots.load(null, null);
            for (Certificate root :
                    CertificateFactory.getInstance("X.509")
                            .generateCertificates(new ByteArrayInputStream(der(file, data)))) {
                roots.setCertificateEntry("root " + roots.size(), root);
            }
            if (roots.size() == 0) {
                throw new CertificateException();
            }
            TrustManagerFactory trust =
                    TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(roots);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            return new Tls(context, false);
        } catch (GeneralSecurityException | IOException _) {
            throw new IllegalArgumentException(
                    "the CA file " + file + " contains no valid certificate in PEM or DER format");
        }
    }

    /**
     * The runtime's own PEM parser refuses UTF-16, a byte-order mark, and a key beside the
     * certificates.
     */
    private static byte[] der(Path file, byte[] data) {
        boolean utf16 =
                data.length > 1
                        && (data[0] == -1 && data[1] == -2 || data[0] == -2 && data[1] == -1);
        String text =
                new String(data, utf16 ? StandardCharsets.UTF_16 : StandardCharsets.ISO_8859_1);
        ByteArrayOutputStream der = new ByteArrayOutputStream();
        Matcher block = PEM.matcher(text);
        for (int at = text.indexOf(BEGIN); at >= 0; at = text.indexOf(BEGIN, at + 1)) {
            Arguments.require(
                    block.region(at, text.length()).lookingAt(),
                    "the CA file " + file + " contains a truncated or damaged certificate");
            der.writeBytes(Base64.getMimeDecoder().decode(block.group(1)));
        }
        Arguments.require(
                der.size() > 0 || !text.contains("PRIVATE KEY-----"),
                "the CA file " + file + " contains a private key and no certificate");
        return der.size() > 0 ? der.toByteArray() : data;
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
