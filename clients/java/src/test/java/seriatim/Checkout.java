package seriatim;

import static org.junit.Assert.assertTrue;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The files and the server binary that the tests use. They run in clients/java. */
final class Checkout {
    static final Path ROOT = Path.of("../..").toAbsolutePath().normalize();

    private Checkout() {}

    static String read(String path) {
        try {
            return Files.readString(ROOT.resolve(path));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    static byte[] unhex(String text) {
        String hex = text.replace(" ", "");
        byte[] bytes = new byte[hex.length() / 2];
        for (int i = 0; i < bytes.length; i++) {
            bytes[i] = (byte) Integer.parseInt(hex, 2 * i, 2 * i + 2, 16);
        }
        return bytes;
    }

    /** The first group of a pattern in the protocol's page. */
    static String inProtocol(String pattern) {
        Matcher match =
                Pattern.compile(pattern, Pattern.MULTILINE)
                        .matcher(read("formats/wire/PROTOCOL.md"));
        assertTrue(pattern, match.find());
        return match.group(1);
    }

    /** A frame from the page's examples. */
    static byte[] frame(String name) {
        return unhex(inProtocol("^" + name + ": ([0-9a-f ]+)$"));
    }

    static byte[] body(String name) {
        byte[] frame = frame(name);
        return Arrays.copyOfRange(frame, Frames.HEADER, frame.length);
    }

    static Decoder decoder(byte[] bytes) {
        return new Decoder(bytes, 0, bytes.length);
    }
}
