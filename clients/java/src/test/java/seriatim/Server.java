package seriatim;

import static org.junit.Assert.assertTrue;

import org.junit.rules.TemporaryFolder;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A real server, for the tests of one class. */
public final class Server extends TemporaryFolder {
    private static final String COMMON = " --listen 127.0.0.1:0 --ports-file ports";

    private final List<String> options;
    private String arguments = "serve --data data --admin off --conflict-index-mb 4 --no-busy-poll";
    private Process process;
    private String address;

    Server(String... options) {
        this.options = List.of(options);
    }

    static Server ofTables() {
        Server server = new Server();
        server.arguments = "tables serve --dev";
        return server;
    }

    @Override
    protected void before() throws Throwable {
        super.before();
        String binary =
                System.getenv()
                        .getOrDefault(
                                "SERIATIM_BIN",
                                Checkout.ROOT.resolve("target/debug/seriatim").toString());
        List<String> command = new ArrayList<>(List.of(binary));
        command.addAll(List.of((arguments + COMMON).split(" ")));
        command.addAll(options);
        process =
                new ProcessBuilder(command)
                        .directory(getRoot())
                        .redirectErrorStream(true)
                        .redirectOutput(new File(getRoot(), "output"))
                        .start();
        Path ports = getRoot().toPath().resolve("ports");
        while (!Files.exists(ports)) {
            if (process.waitFor(5, TimeUnit.MILLISECONDS)) {
                throw new AssertionError(Files.readString(ports.resolveSibling("output")));
            }
        }
        Matcher match =
                Pattern.compile("\"client\":\\s*\"([^\"]+)\"").matcher(Files.readString(ports));
        assertTrue(match.find());
        address = match.group(1);
    }

    @Override
    protected void after() {
        process.destroyForcibly().onExit().join();
        super.after();
    }

    String address() {
        return address;
    }

    Client connect() {
        return Client.connect(address);
    }
}
