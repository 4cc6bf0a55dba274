package seriatim.tephra;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import org.junit.rules.TemporaryFolder;
import org.junit.rules.TestRule;
import org.junit.rules.Timeout;
import org.junit.runner.Description;
import org.junit.runners.model.Statement;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.TimeUnit;

/** A test's files, processes and time limit. A failed test prints the logs of its processes. */
public final class Harness implements TestRule {
    private static final long WAIT_SECONDS = 30;

    static {
        // An interrupted run must leave no server behind.
        Runnable kill =
                () -> ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
        Runtime.getRuntime().addShutdownHook(new Thread(kill));
    }

    private final TemporaryFolder folder = new TemporaryFolder();
    private final Deque<AutoCloseable> resources = new ConcurrentLinkedDeque<>();
    private final long limitSeconds;

    Harness() {
        this(90);
    }

    Harness(long limitSeconds) {
        this.limitSeconds = limitSeconds;
    }

    @Override
    public Statement apply(Statement test, Description description) {
        Statement limited = Timeout.seconds(limitSeconds).apply(test, description);
        var supervised =
                new Statement() {
                    @Override
                    public void evaluate() throws Throwable {
                        try {
                            limited.evaluate();
                        } catch (Throwable failure) {
                            if (Files.exists(log())) {
                                System.err.println(description + ":\n" + Files.readString(log()));
                            }
                            throw failure;
                        } finally {
                            while (!resources.isEmpty()) {
                                resources.pop().close();
                            }
                        }
                    }
                };
        return folder.apply(supervised, description);
    }

    /** Polls for a state that another process reaches without notice. */
    static void await(String state, Callable<Boolean> isReached) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_SECONDS);
        while (!isReached.call()) {
            assertTrue("timed out waiting for " + state, System.nanoTime() - deadline < 0);
            Thread.sleep(10);
        }
    }

    /** Closes the resource after the test, in reverse order of registration. */
    <T extends AutoCloseable> T own(T resource) {
        resources.push(resource);
        return resource;
    }

    Path newDirectory() throws IOException {
        return folder.newFolder().toPath();
    }

    /** Starts a process that ends with the test at the latest. */
    Process spawn(ProcessBuilder command) throws IOException {
        Process process =
                command.redirectError(ProcessBuilder.Redirect.appendTo(log().toFile())).start();
        own(() -> process.destroyForcibly().waitFor());
        return process;
    }

    /** Runs a command that has to succeed, and returns its standard output. */
    byte[] run(ProcessBuilder command) throws Exception {
        Process process = spawn(command);
        byte[] output = process.getInputStream().readAllBytes();
        assertEquals("exit code of " + command.command(), 0, process.waitFor());
        return output;
    }

    /** A command line of the binary under test. */
    static ProcessBuilder seriatim(Object... arguments) {
        List<String> words = new ArrayList<>(List.of(System.getenv("SERIATIM_BIN")));
        for (Object argument : arguments) {
            words.add(argument.toString());
        }
        return new ProcessBuilder(words);
    }

    private Path log() {
        return folder.getRoot().toPath().resolve("stderr");
    }
}
