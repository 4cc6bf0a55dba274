package seriatim.tephra;

import static org.junit.Assert.assertTrue;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;

import java.net.InetSocketAddress;
import java.net.Socket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;

/** A {@code seriatim serve} process with a Tephra port. A kill loses its unsynced writes. */
final class Server {
    private final Harness harness;
    private final Path data;
    private final List<String> flags;
    private final int tephraPort;
    private Process process;
    private String address;

    private Server(Harness harness, Path data, String... flags) throws Exception {
        this.harness = harness;
        this.data = data;
        this.flags = List.of(flags);
        // Bound and not listening, it keeps the port from other sockets while the server is down.
        Socket reserved = harness.own(new Socket());
        reserved.setReuseAddress(true);
        reserved.bind(new InetSocketAddress("127.0.0.1", 0));
        tephraPort = reserved.getLocalPort();
    }

    static Server start(Harness harness, String... flags) throws Exception {
        return start(harness, harness.newDirectory().resolve("data"), flags);
    }

    static Server start(Harness harness, Path data, String... flags) throws Exception {
        var server = new Server(harness, data, flags);
        server.launch();
        return server;
    }

    /** The address for Seriatim's own protocol. It changes with each restart. */
    String address() {
        return address;
    }

    int tephraPort() {
        return tephraPort;
    }

    /** Sends SIGKILL and waits for the exit. */
    void kill() throws InterruptedException {
        assertTrue("the server exited by itself", process.isAlive());
        process.destroyForcibly().waitFor();
    }

    /** Kills the server and starts it again. */
    void crashAndRestart() throws Exception {
        kill();
        launch();
    }

    /** Runs an operator's command against this server. */
    JsonObject query(Object... command) throws Exception {
        ProcessBuilder query = Harness.seriatim(command);
        query.command().addAll(List.of("--addr", address, "--output", "json"));
        return parse(harness.run(query));
    }

    /** Starts the process, after a kill with the same directory and Tephra port. */
    void launch() throws Exception {
        Path portsFile = harness.newDirectory().resolve("ports");
        ProcessBuilder serve = Harness.seriatim("serve", "--data", data, "--ports-file", portsFile);
        serve.command().addAll(List.of("--storage", "lossy", "--conflict-index-mb", "8"));
        serve.command().addAll(List.of("--listen", "127.0.0.1:0", "--admin", "off"));
        serve.command().addAll(List.of("--tephra", "127.0.0.1:" + tephraPort));
        serve.command().addAll(flags);
        process = harness.spawn(serve.redirectOutput(ProcessBuilder.Redirect.DISCARD));
        Harness.await("the ports file", () -> Files.exists(portsFile) || !process.isAlive());
        assertTrue("the server did not start", process.isAlive());
        address = parse(Files.readAllBytes(portsFile)).get("client").getAsString();
    }

    private static JsonObject parse(byte[] json) {
        return new JsonParser().parse(new String(json, UTF_8)).getAsJsonObject();
    }
}
