package seriatim;

import static org.junit.Assert.assertTrue;

import org.junit.rules.TemporaryFolder;

import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** A real server, for the tests of one class. */
final class Server extends TemporaryFolder {
    private Process process;
    private String address;

    @Override
    protected void before() throws Throwable {
        super.before();
        String binary =
                System.getenv()
                        .getOrDefault(
                                "SERIATIM_BIN",
                                Checkout.ROOT.resolve("target/debug/seriatim").toString());
        process =
                new ProcessBuilder(
                                binary,
                                "serve",
                                "--data",
                                "data",
                                "--listen",
                                "127.0.0.1:0",
                                "--admin",
                                "off",
                                "--ports-file",
                                "ports",
                                "--conflict-index-mb",
                                "4",
                                "--no-busy-poll")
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
}
