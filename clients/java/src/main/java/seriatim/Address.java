package seriatim;

import java.io.IOException;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.StandardProtocolFamily;
import java.net.UnixDomainSocketAddress;
import java.net.UnknownHostException;
import java.nio.channels.SocketChannel;
import java.nio.file.InvalidPathException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Where a server listens: a host and a port, or the path of a Unix socket. */
final class Address {
    private static final Pattern HOST_AND_PORT = Pattern.compile("\\[?([\\w.:%-]+)]?:([0-9]{1,5})");
    private static final Pattern IPV4 =
            Pattern.compile("((25[0-5]|(2[0-4]|1[0-9]|[1-9])?[0-9])(\\.(?!$)|$)){4}");
    private static final String UNIX = "unix:";

    private final String text;
    private final String host;
    private final int port;

    private Address(String text, String host, int port) {
        this.text = text;
        this.host = host;
        this.port = port;
    }

    /** The distinct addresses of a list. */
    static List<Address> parseAll(String list) {
        List<Address> all =
                Arrays.stream(Objects.requireNonNull(list, "addresses").split(","))
                        .filter(text -> !text.isBlank())
                        .map(text -> parse(text.strip()))
                        .distinct()
                        .toList();
        Arguments.require(!all.isEmpty(), "give at least one address, as in localhost:7600");
        return all;
    }

    private static Address parse(String text) {
        // Without the text: a URL may contain credentials.
        return (text.startsWith(UNIX) || text.contains("/") && !text.contains("://")
                        ? unix(text)
                        : tcp(text))
                .orElseThrow(() ->
                        new IllegalArgumentException(
                                "an address must be host:port, as in localhost:7600 or"
                                        + " [::1]:7600, or unix:PATH, and not a URL"));
    }

    private static Optional<Address> unix(String text) {
        if (text.equals(UNIX) || text.chars().anyMatch(Character::isISOControl)) {
            return Optional.empty();
        }
        return Optional.of(new Address(text, null, 0));
    }

    static Optional<Address> tcp(String text) {
        Matcher match = HOST_AND_PORT.matcher(text);
        if (!match.matches() || Integer.parseInt(match.group(2)) > 0xFFFF) {
            return Optional.empty();
        }
        return Optional.of(new Address(text, match.group(1), Integer.parseInt(match.group(2))));
    }

    boolean isUnix() {
        return host == null;
    }

    /** Whether resolving it takes the name service. */
    boolean isName() {
        return !isUnix() && !IPV4.matcher(host).matches() && !isIpv6();
    }

    private boolean isIpv6() {
        try {
            // In brackets it is only parsed.
            return host.contains(":") && InetAddress.getByName("[" + host + "]") != null;
        } catch (UnknownHostException _) {
            return false;
        }
    }

    private String path() {
        String path = text.startsWith(UNIX) ? text.substring(UNIX.length()) : text;
        return path.startsWith("~/")
                ? System.getenv().getOrDefault("HOME", System.getProperty("user.home"))
                        + path.substring(1)
                : path;
    }

    /** As a certificate names it: a final dot is only for the lookup. */
    String host() {
        return host.endsWith(".") ? host.substring(0, host.length() - 1) : host;
    }

    int port() {
        return port;
    }

    /** The socket addresses to try. It may wait for the name service. */
    List<SocketAddress> resolve() throws IOException {
        if (isUnix()) {
            try {
                return List.of(UnixDomainSocketAddress.of(path()));
            } catch (InvalidPathException e) {
                throw new IOException("cannot use a Unix socket: " + Text.reason(e), e);
            }
        }
        List<SocketAddress> found = new ArrayList<>();
        for (InetAddress address : InetAddress.getAllByName(host)) {
            found.add(new InetSocketAddress(address, port));
        }
        return found;
    }

    SocketChannel openChannel() throws IOException {
        return isUnix() ? SocketChannel.open(StandardProtocolFamily.UNIX) : SocketChannel.open();
    }

    @Override
    public boolean equals(Object other) {
        return other instanceof Address address && text.equals(address.text);
    }

    @Override
    public int hashCode() {
        return text.hashCode();
    }

    @Override
    public String toString() {
        return text;
    }
}
