package seriatim;

import java.nio.charset.StandardCharsets;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.Collection;
import java.util.List;

import javax.net.ssl.SNIHostName;
import javax.net.ssl.SNIServerName;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLSession;
import javax.net.ssl.StandardConstants;

/** TLS for the host names that the runtime refuses, such as those with an underscore. */
final class HostNames {
    private static final Integer DNS_NAME = 2;

    private HostNames() {}

    static boolean runtimeCanCheck(Address address) {
        try {
            if (address.isName()) {
                new SNIHostName(address.host());
            }
            return true;
        } catch (IllegalArgumentException _) {
            return false;
        }
    }

    static SNIServerName serverName(String host) {
        return new SNIServerName(
                StandardConstants.SNI_HOST_NAME, host.getBytes(StandardCharsets.US_ASCII)) {};
    }

    /** Throws unless the host is among the alternative names of the server's certificate. */
    static void check(String host, SSLSession session) throws SSLException {
        try {
            Collection<List<?>> names =
                    ((X509Certificate) session.getPeerCertificates()[0])
                            .getSubjectAlternativeNames();
            if (names == null
                    || names.stream()
                            .filter(name -> DNS_NAME.equals(name.get(0)))
                            .noneMatch(name -> matches((String) name.get(1), host))) {
                throw new CertificateException("it does not name " + host);
            }
        } catch (CertificateException e) {
            throw new SSLException(e.getMessage(), e);
        }
    }

    /** A wildcard stands for the whole first label, and needs two more behind it. */
    static boolean matches(String pattern, String host) {
        int dot = host.indexOf('.');
        return pattern.equalsIgnoreCase(host)
                || dot > 0
                        && host.indexOf('.', dot + 1) > 0
                        && pattern.equalsIgnoreCase("*" + host.substring(dot));
    }
}
