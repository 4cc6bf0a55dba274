package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.ClassRule;
import org.junit.Test;

import java.io.IOException;
import java.lang.reflect.Method;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

import javax.tools.ToolProvider;

/**
 * Compiles and runs every Java block of the manual, as the body of a main method. A block that
 * declares a static method is only compiled.
 */
public final class PagesTest {
    @ClassRule public static final Server SERVER = new Server();
    @ClassRule public static final Server TABLES = Server.ofTables();

    private static final String WRAPPER =
            "import java.nio.file.*; import java.time.*; import java.util.*; import"
                + " java.util.concurrent.*; import seriatim.*; public class %s { %s public static"
                + " void main(String[] args) throws Exception {%n%s} }";

    /** Each against a real server. */
    @Test(timeout = 120_000)
    public void examplesRun() throws IOException, ReflectiveOperationException {
        Path folder = SERVER.newFolder().toPath();
        List<String> names = new ArrayList<>();
        List<String> arguments = new ArrayList<>(List.of("-Xlint:all,-path", "-Werror"));
        arguments.addAll(List.of("-cp", System.getProperty("java.class.path")));
        String pages = Checkout.read("docs/java.md") + Checkout.read("clients/java/SEQUENCER.md");
        Matcher block = Pattern.compile("```java\n(.*?)```", Pattern.DOTALL).matcher(pages);
        String firstOfClient = null;
        while (block.find()) {
            String name = "Example" + names.size();
            names.add(name);
            String body =
                    block.group(1)
                            .replace("127.0.0.1:7600", SERVER.address())
                            .replace("127.0.0.1:7650", TABLES.address());
            if (firstOfClient == null && body.contains("Client.connect")) {
                firstOfClient = name;
            }
            Path source = folder.resolve(name + ".java");
            if (body.startsWith("static ")) {
                Files.writeString(source, String.format(WRAPPER, name, body, ""));
            } else {
                Files.writeString(source, String.format(WRAPPER, name, "", body));
            }
            arguments.add(source.toString());
        }
        assertTrue(names.size() >= 24);
        assertEquals(
                0,
                ToolProvider.getSystemJavaCompiler()
                        .run(null, null, null, arguments.toArray(new String[0])));
        try (URLClassLoader loader =
                new URLClassLoader(
                        new URL[] {folder.toUri().toURL()}, Client.class.getClassLoader())) {
            for (String name : names) {
                loader.loadClass(name)
                        .getMethod("main", String[].class)
                        .invoke(null, (Object) new String[0]);
            }
            refusedCommitLeavesNothingInvalid(loader.loadClass(firstOfClient));
        }
    }

    private static void refusedCommitLeavesNothingInvalid(Class<?> example)
            throws ReflectiveOperationException {
        Method main = example.getMethod("main", String[].class);
        try (Client client = SERVER.connect();
                Transaction rival = client.begin()) {
            // A batch holds its keys until it is applied.
            rival.write("alice").record(Map.of("bern", new byte[1]));
            Exception refused =
                    assertThrows(Exception.class, () -> main.invoke(null, (Object) new String[0]));
            assertEquals(HeldException.class, refused.getCause().getClass());
            assertEquals(Long.valueOf(0), client.state().numbers().get("invalid"));
        }
    }
}
