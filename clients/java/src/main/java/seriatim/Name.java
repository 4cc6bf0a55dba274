package seriatim;

import java.io.IOException;
import java.net.SocketAddress;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/**
 * An address, and the candidates of its last lookup that succeeded. A lookup's thread writes only
 * the volatile fields. The engine's lock guards the others.
 */
final class Name {
    private final Address address;
    private volatile List<SocketAddress> answer;
    private volatile Throwable failure;
    private volatile boolean resolved;
    private Thread lookup;
    private List<SocketAddress> adopted;
    private Map<SocketAddress, Candidate> candidates = Map.of();

    Name(Address address) {
        this.address = address;
    }

    /** Starts a lookup, unless one is running. */
    void lookUp(Threads threads, Runnable whenDone) {
        if (!address.isName()) {
            resolve();
        } else if (lookup == null || !lookup.isAlive()) {
            resolved = false;
            lookup =
                    threads.daemon(
                            "seriatim-lookup",
                            () -> {
                                resolve();
                                resolved = true;
                                whenDone.run();
                            });
            lookup.start();
        }
    }

    private void resolve() {
        try {
            answer = address.resolve();
        } catch (IOException | RuntimeException | Error e) {
            failure = e;
        }
    }

    /** Takes over the latest answer. Until the next call, the candidates stay the same. */
    void refresh() {
        List<SocketAddress> latest = answer;
        if (latest != adopted) {
            Map<SocketAddress, Candidate> fresh = new LinkedHashMap<>();
            for (SocketAddress target : latest) {
                fresh.put(target, candidates.getOrDefault(target, new Candidate(address, target)));
            }
            candidates = fresh;
            adopted = latest;
        }
    }

    Stream<Candidate> candidates() {
        return candidates.values().stream();
    }

    /** Whether a lookup may still change the candidates. */
    boolean mayMove() {
        return lookup != null && lookup.isAlive() && !resolved || answer != adopted;
    }

    boolean hasAnswer() {
        return adopted != null;
    }

    /** Whether no lookup has ended so far, or its answer has not been taken over. */
    boolean isPending() {
        return !hasAnswer() && (failure == null || answer != null);
    }

    Stream<String> report() {
        if (hasAnswer()) {
            return candidates().map(Candidate::report);
        }
        return Stream.of(
                address
                        + (isPending()
                                ? ": the lookup has no answer yet"
                                : ": the lookup failed: " + Text.reason(failure)));
    }
}
