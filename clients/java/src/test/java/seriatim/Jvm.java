package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;

/** Runs a test's program in a process of its own. */
final class Jvm {
    private Jvm() {}

    /** Asserts that it succeeds. */
    static void run(String option, Class<?> program, String... arguments) throws Exception {
        List<String> command =
                new ArrayList<>(
                        List.of(
                                Path.of(System.getProperty("java.home"), "bin", "java").toString(),
                                "-XX:TieredStopAtLevel=1",
                                "-XX:+UseSerialGC",
                                option,
                                "-cp",
                                System.getProperty("java.class.path"),
                                program.getName()));
        command.addAll(List.of(arguments));
        Path output = Files.createTempFile("seriatim", ".log");
        Process child =
                new ProcessBuilder(command)
                        .redirectErrorStream(true)
                        .redirectOutput(output.toFile())
                        .start();
        try {
            boolean ended = child.waitFor(60, TimeUnit.SECONDS);
            assertTrue("it hangs: " + Files.readString(output), ended);
            assertEquals(Files.readString(output), 0, child.exitValue());
        } finally {
            child.destroyForcibly();
            Files.delete(output);
        }
    }
}
