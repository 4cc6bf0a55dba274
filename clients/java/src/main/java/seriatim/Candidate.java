package seriatim;

import java.net.Inet6Address;
import java.net.InetSocketAddress;
import java.net.SocketAddress;

/** One socket address behind a name, and how its last turn ended. The engine's lock guards it. */
final class Candidate {
    /** How a turn or a connection ended. */
    enum Result {
        REFUSED,
        NOTHING_LISTENS,
        OTHER
    }

    private final Address address;
    private final SocketAddress target;
    private long round = -1;
    private Result result = Result.OTHER;
    private Exception said;

    Candidate(Address address, SocketAddress target) {
        this.address = address;
        this.target = target;
    }

    Address address() {
        return address;
    }

    SocketAddress target() {
        return target;
    }

    void takeTurn(long current) {
        round = current;
    }

    boolean hadTurn(long current) {
        return round == current;
    }

    void ended(Result how, Exception why) {
        result = how;
        said = why;
    }

    Result result() {
        return result;
    }

    /** Whether a connection to it stays within this machine. */
    boolean isLocal() {
        return address.isUnix() || ((InetSocketAddress) target).getAddress().isLoopbackAddress();
    }

    /** "localhost" often stands for ::1 too, where few servers listen. */
    boolean isUnusedLoopback() {
        return result == Result.NOTHING_LISTENS && isIpv6() && isLocal();
    }

    private boolean isIpv6() {
        return !address.isUnix()
                && ((InetSocketAddress) target).getAddress() instanceof Inet6Address;
    }

    /** Its name and socket address, and what it said last. */
    String report() {
        String name = address.toString();
        if (address.isName()) {
            String ip = ((InetSocketAddress) target).getAddress().getHostAddress();
            name += " at " + (isIpv6() ? "[" + ip + "]" : ip) + ":" + address.port();
        }
        return name + ": " + (said == null ? "no answer yet" : Text.reason(said));
    }
}
