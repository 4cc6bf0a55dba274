package seriatim;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Collectors;

/** Chooses the server to connect to: a standalone server, or the leader of a cluster. */
final class Route {
    private static final int LEARNED_MAX = 8;

    private final List<Address> given = new ArrayList<>();
    private final List<Address> known = new ArrayList<>();
    private final Set<Address> missing = new HashSet<>();
    private int at;
    private Address redirect;

    Route(String addresses) {
        for (String address : Objects.requireNonNull(addresses, "addresses").split(",")) {
            if (!address.isBlank()) {
                given.add(Address.parse(address.strip()));
            }
        }
        Arguments.require(!given.isEmpty(), "give at least one address, as in localhost:7600");
        known.addAll(given);
    }

    Address current() {
        return redirect != null ? redirect : known.get(at);
    }

    boolean hasOthers() {
        return known.size() > 1 || redirect != null;
    }

    /** Remembers the current server if a redirect led to it. */
    void answered() {
        if (redirect == null) {
            return;
        }
        if (!known.contains(redirect)) {
            if (known.size() == given.size() + LEARNED_MAX) {
                known.remove(given.size());
            }
            known.add(redirect);
        }
        at = known.indexOf(redirect);
        redirect = null;
    }

    /**
     * Leaves the current server: follows its redirect, or else tries the next address. True for a
     * redirect.
     */
    boolean leave(Exception why) {
        redirect =
                why instanceof ServerException
                        ? Address.tcp(((ServerException) why).leader()).orElse(null)
                        : null;
        if (redirect == null) {
            at = (at + 1) % known.size();
        }
        return redirect != null;
    }

    /**
     * Notes whether anything listens at the current address, and returns whether nothing does at
     * any.
     */
    boolean allMissing(boolean currentIsMissing) {
        if (currentIsMissing && given.contains(current())) {
            missing.add(current());
        } else {
            missing.remove(current());
        }
        return missing.containsAll(given);
    }

    @Override
    public String toString() {
        return given.stream().map(Address::toString).collect(Collectors.joining(","));
    }
}
