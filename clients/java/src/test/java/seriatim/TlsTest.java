package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.InputStream;
import java.io.OutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.List;
import java.util.Map;

import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The user's own context, and the runtime's trust store. The conformance suite covers CA files. */
public final class TlsTest {
    @ClassRule public static final Server SERVER = serving("ca-ip.pem");

    /** Its certificate does not name 127.0.0.1. */
    @ClassRule public static final Server MISNAMED = serving("ca.pem");

    @ClassRule public static final Server NAMED = serving("names.pem");

    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(120);

    private static Server serving(String certificate) {
        return new Server(
                "--tls-cert",
                file(certificate).toString(),
                "--tls-key",
                file("key.pem").toString());
    }

    private static Path file(String name) {
        return Checkout.ROOT.resolve("cli/tests/certificates").resolve(name);
    }

    private static KeyStore roots(String... names) throws Exception {
        KeyStore roots = KeyStore.getInstance("JKS");
        roots.load(null, null);
        for (String name : names) {
            try (InputStream in = Files.newInputStream(file(name))) {
                roots.setCertificateEntry(
                        name, CertificateFactory.getInstance("X.509").generateCertificate(in));
            }
        }
        return roots;
    }

    private static ClientOptions trusting(String protocol, String... names) throws Exception {
        TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(roots(names));
        SSLContext context = SSLContext.getInstance(protocol);
        context.init(null, trust.getTrustManagers(), null);
        return ClientOptions.defaults().withTls(context);
    }

    /** With a request of many records. */
    @Test
    public void ownContext() throws Exception {
        for (String protocol : new String[] {"TLSv1.2", "TLSv1.3"}) {
            try (Client client =
                    Client.connect(SERVER.address(), trusting(protocol, "ca-ip.pem"))) {
                Batch batch = client.run(tx -> tx.record(Map.of("bern", new byte[200_000])));
                assertEquals(Status.State.COMMITTED, client.batchApplied(batch.id()).state());
            }
        }
    }

    private static void assertUntrusted(String address, ClientOptions options) {
        assertThrows(UntrustedException.class, () -> Client.connect(address, options));
    }

    /** Another issuer, no issuer at all, and another host. */
    @Test
    public void ownContextRefuses() throws Exception {
        assertUntrusted(SERVER.address(), trusting("TLS", "second.pem"));
        assertUntrusted(SERVER.address(), trusting("TLS"));
        assertUntrusted(MISNAMED.address(), trusting("TLS", "ca.pem"));
    }

    /** Before anything is sent. */
    @Test
    public void contextMustBeReady() throws Exception {
        SSLContext context = SSLContext.getInstance("TLS");
        assertThrows(
                IllegalArgumentException.class, () -> ClientOptions.defaults().withTls(context));
    }

    /** In a process of its own, because a runtime reads its trust store only once. */
    @Test
    public void trustStoreOfTheRuntime() throws Exception {
        Path store = SERVER.getRoot().toPath().resolve("roots.jks");
        try (OutputStream out = Files.newOutputStream(store)) {
            roots("ca-ip.pem").store(out, "secret".toCharArray());
        }
        Jvm.run("-Djavax.net.ssl.trustStore=" + store, Child.class, SERVER.address());
    }

    /** The runtime refuses to check such a name, so the client does. */
    @Test
    public void hostWithUnderscoreIsChecked() throws Exception {
        Path hosts = NAMED.getRoot().toPath().resolve("hosts");
        Files.writeString(hosts, "127.0.0.1 my_db.test other_db.test\n");
        String port = NAMED.address().split(":")[1];
        Jvm.run("-Djdk.net.hosts.file=" + hosts, Underscores.class, port);
    }

    /** Connects under a name that the certificate has, and under one that it lacks. */
    public static final class Underscores {
        private Underscores() {}

        /** Takes the port. */
        public static void main(String[] arguments) throws Exception {
            String named = "my_db.test:" + arguments[0];
            for (ClientOptions options :
                    List.of(
                            ClientOptions.defaults().withTls(file("names.pem")),
                            trusting("TLS", "names.pem"))) {
                Client.connect(named, options).close();
                assertUntrusted("other_db.test:" + arguments[0], options);
            }
            assertUntrusted(named, trusting("TLS", "second.pem"));
        }
    }

    /** For the names that the client checks itself. */
    @Test
    public void wildcardStandsForOneLabel() {
        assertTrue(HostNames.matches("*.DB.test", "my_a.db.test"));
        assertFalse(HostNames.matches("*.db.test", "my_a.b.db.test"));
        assertFalse(HostNames.matches("*.test", "my_db.test"));
        assertFalse(HostNames.matches("*", "my_db"));
    }

    /** Commits with the runtime's trust store. */
    public static final class Child {
        private Child() {}

        /** Takes the address. */
        public static void main(String[] arguments) {
            try (Client client = Client.connect(arguments[0], ClientOptions.defaults().withTls())) {
                client.run(tx -> tx.write("alice"));
            }
        }
    }
}
