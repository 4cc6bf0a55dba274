package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertNotNull;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.TemporaryFolder;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.time.Duration;
import java.util.Base64;
import java.util.List;
import java.util.Map;

import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;

/** Bad arguments are refused before anything is sent, and secrets stay out of messages. */
public final class ArgumentsTest {
    private static final ClientOptions CLIENT = ClientOptions.defaults();

    @ClassRule public static final TemporaryFolder FOLDER = new TemporaryFolder();

    private static String refused(Runnable call) {
        return assertThrows(IllegalArgumentException.class, call::run).getMessage();
    }

    /** Only parsed. */
    @Test
    public void addresses() {
        for (String address :
                List.of(
                        "",
                        " , ",
                        "localhost",
                        "localhost:65536",
                        "a b:1",
                        "unix:",
                        "tcp://user:secret@localhost:7600")) {
            assertFalse(refused(() -> Address.parseAll(address)).contains("secret"));
        }
        assertEquals("::1", Address.parseAll(" [::1]:7600, b:1").get(0).host());
        assertEquals("::1", Address.parseAll("::1:7600").get(0).host());
        assertFalse(Address.parseAll("[::1]:1").get(0).isName());
        assertTrue(Address.parseAll("[1:2]:1").get(0).isName());
        assertFalse(Address.parseAll("127.0.0.1:1").get(0).isName());
        assertTrue(Address.parseAll("127.0.0.256:1").get(0).isName());
        assertTrue(Address.parseAll("./socket").get(0).isUnix());
    }

    /** Also at the ends of their ranges. */
    @Test
    public void options() {
        refused(() -> CLIENT.withTimeout(Duration.ZERO));
        refused(() -> CLIENT.withReplyTimeout(Duration.ofSeconds(-1)));
        refused(() -> CLIENT.withSequencerId(new byte[15]));
        refused(() -> TransactionOptions.defaults().withRetries(-1));
        refused(() ->
                TransactionOptions.defaults().withLifetime(Duration.ofSeconds(Long.MAX_VALUE)));
        assertEquals(
                Time.FOREVER, CLIENT.withTimeout(Duration.ofSeconds(Long.MAX_VALUE)).timeout());
        assertEquals(1, Arguments.millis("a lifetime", Duration.ofNanos(1)));
        assertEquals(64, CLIENT.withLabel("x".repeat(20_000)).label().length());
    }

    /** As an editor may save it. */
    @Test
    public void tokensAreTrimmedAndHidden() {
        ClientOptions options = CLIENT.withToken("\ufeff secret\r\n");
        assertEquals("secret", options.token());
        assertFalse(options.toString().contains("secret"));
        assertFalse(refused(() -> CLIENT.withToken("secret".repeat(4000))).contains("secret"));
    }

    /** The certificate is one of the runtime's own roots. */
    @Test
    public void caFiles() throws IOException, GeneralSecurityException {
        TrustManagerFactory roots =
                TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        roots.init((KeyStore) null);
        byte[] der =
                ((X509TrustManager) roots.getTrustManagers()[0])
                        .getAcceptedIssuers()[0].getEncoded();
        String pem =
                "-----BEGIN CERTIFICATE-----\r\n"
                        + Base64.getMimeEncoder().encodeToString(der)
                        + "\r\n-----END CERTIFICATE-----\r\n";
        String key = "-----BEGIN PRIVATE KEY-----\nsecret\n-----END PRIVATE KEY-----\n";
        Path file = FOLDER.newFile().toPath();
        for (byte[] good : List.of(der, ("\ufeff" + pem + pem).getBytes(StandardCharsets.UTF_8))) {
            assertNotNull(CLIENT.withTls(Files.write(file, good)).tls());
        }
        for (String bad : List.of("", "secret", key, key + pem, pem + pem.substring(0, 100))) {
            Files.writeString(file, bad);
            assertFalse(refused(() -> CLIENT.withTls(file)).contains("secret"));
        }
        Files.writeString(file, pem, StandardCharsets.UTF_16);
        assertTrue(refused(() -> CLIENT.withTls(file)).endsWith("is UTF-16: save it as UTF-8"));
        assertTrue(refused(() -> CLIENT.withTls(file.resolveSibling("absent"))).contains("absent"));
    }

    /** The transaction stays usable. */
    @Test(timeout = 30_000)
    public void callsSendNothing() throws IOException {
        try (Peer peer = new Peer()) {
            Client client = peer.client();
            Transaction tx = peer.begin();
            refused(() -> tx.write("\ud800"));
            refused(() -> tx.record(Map.of("", new byte[0])));
            refused(() -> client.registerStore("x".repeat(65)));
            refused(() -> client.timestampsAsync(-1));
            refused(() -> client.leaseBatches(List.of("a"), -1, Duration.ofSeconds(1)));
            refused(() -> client.chain(TransactionOptions.defaults().withLong(true)));
            assertThrows(NullPointerException.class, () -> tx.write((String) null));
            assertThrows(NullPointerException.class, () -> client.run(null));
            assertThrows(CommitRefusedException.class, () -> tx.record(Map.of()));
            assertThrows(
                    CommitRefusedException.class,
                    () -> tx.record(Map.of("a", new byte[Frames.BODY_MAX])));
            assertEquals(Outcome.NOT_COMMITTED, tx.write("a").outcome());
            peer.expectNothing();
        }
    }
}
