package seriatim;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * The process of {@code seriatim tables serve --temporary}. It stops and removes its data when its
 * standard input closes, so it does not outlive even a JVM that is killed.
 */
final class TemporaryServer {
    private static final long WAIT_SECONDS = 60;

    private final Process process;
    private final String address;

    private TemporaryServer(Process process, String address) {
        this.process = process;
        this.address = address;
    }

    static TemporaryServer start() {
        String named = System.getenv("SERIATIM_BIN");
        return start(named == null || named.isEmpty() ? "seriatim" : named);
    }

    static TemporaryServer start(String binary) {
        try {
            // A file, because a pipe that nobody reads would block the server once it is full.
            Path log = Files.createTempFile("seriatim", ".log");
            try {
                return start(binary, log);
            } finally {
                Files.deleteIfExists(log);
            }
        } catch (IOException e) {
            throw failure("cannot keep the log of a temporary server: " + Text.reason(e), e);
        }
    }

    private static TemporaryServer start(String binary, Path log) throws IOException {
        Process process = launch(binary, log);
        FutureTask<String> firstLine = new FutureTask<>(() -> readLine(process));
        // Reading a pipe has no timeout, and ignores an interrupt.
        Thread.ofPlatform().name("seriatim-temporary").daemon().start(firstLine);
        String address = null;
        try {
            address = firstLine.get(WAIT_SECONDS, TimeUnit.SECONDS);
        } catch (InterruptedException _) {
            process.destroy();
            throw CancelledException.afterInterrupt();
        } catch (ExecutionException | TimeoutException e) {
            Log.debug("cannot read the address of a temporary server", e);
        }
        if (address == null) {
            process.destroy();
            throw failure(
                    String.format(
                            "`%s tables serve --temporary` did not start. It said: %s",
                            binary,
                            new String(Files.readAllBytes(log), StandardCharsets.UTF_8).strip()),
                    null);
        }
        return new TemporaryServer(process, address.strip());
    }

    private static Process launch(String binary, Path log) {
        try {
            return new ProcessBuilder(binary, "tables", "serve", "--temporary")
                    .redirectError(log.toFile())
                    .start();
        } catch (IOException e) {
            throw failure(
                    "cannot run `"
                            + binary
                            + "` for a temporary server: install Seriatim as docs/start.md says,"
                            + " and put it on the PATH or name it in SERIATIM_BIN",
                    e);
        }
    }

    private static String readLine(Process process) throws IOException {
        return process.inputReader(StandardCharsets.UTF_8).readLine();
    }

    private static UnavailableException failure(String message, Throwable cause) {
        return new UnavailableException(message, cause, false);
    }

    String address() {
        return address;
    }

    /** Returns once the server has ended. An interrupt leaves it to end by itself. */
    void stop() {
        Link.closeQuietly(process.getOutputStream());
        try {
            if (!process.waitFor(WAIT_SECONDS, TimeUnit.SECONDS)) {
                process.destroyForcibly();
            }
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }
}
