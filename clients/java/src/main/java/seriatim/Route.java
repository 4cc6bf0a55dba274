package seriatim;

import java.net.SocketTimeoutException;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * Decides which candidate has the next turn, when, and for how long, as "Finding a server" in
 * formats/wire/PROTOCOL.md says. The engine's lock guards it.
 */
final class Route {
    private static final int LEARNED_MAX = 8;
    private static final int REDIRECTS_BEFORE_PAUSE = 2;
    private static final long MISSING_SERVER = Time.SECOND;

    private final List<Address> given;
    private final ClientOptions options;
    private final Threads threads;
    private final Runnable wake;
    private final long createdAt = Time.now();

    /** Those that were given, and then those from redirects. */
    private final Map<Address, Name> names = new LinkedHashMap<>();

    private Candidate current;

    /** The target of the last redirect, which goes first. */
    private Name leader;

    /** The candidate whose working connection was cut, which goes first too. */
    private Candidate favorite;

    private boolean hasOthers;
    private boolean served;
    private long round;
    private boolean betweenRounds = true;
    private long nextRound;
    private long nextTurn;
    private int pauses;
    private int redirects;
    private long turnStart;
    private long turnLimit;
    private boolean ranOut;

    /** The round was suspended, so its first results may be old. */
    private boolean suspended;

    private Exception trouble;
    private SeriatimException refusal;
    private boolean everAnswered;
    private boolean judged = true;
    private SeriatimException verdict;

    /** {@code wake} runs on another thread when a lookup ends. */
    Route(List<Address> given, ClientOptions options, Threads threads, Runnable wake) {
        this.given = given;
        this.options = options;
        this.threads = threads;
        this.wake = wake;
        given.forEach(address -> names.put(address, new Name(address)));
        turnLimit = firstLimit();
    }

    private long firstLimit() {
        return Math.min(Time.SECOND, options.silenceTimeout());
    }

    private Stream<Candidate> candidates() {
        return names.values().stream().flatMap(Name::candidates);
    }

    /** The candidate whose turn starts now. If null, ask again at {@link #resumeAt} or a wake. */
    Candidate next(long now) {
        if (now < nextTurn) {
            return null;
        }
        // A name's late answer does not wait for the next round.
        Candidate next = untried();
        if (betweenRounds && now >= nextRound) {
            startRound();
            next = untried();
        }
        if (next != null) {
            next.takeTurn(round);
            current = next;
            turnStart = now;
            favorite = null;
            betweenRounds = false;
        } else if (!betweenRounds) {
            betweenRounds = true;
            nextRound = now + pause();
            judged = false;
        }
        // A refusal is final, which it must not be for an address that its name has left.
        if (next == null
                && !judged
                && !(allRefuse() && names.values().stream().anyMatch(Name::mayMove))) {
            judged = true;
            verdict = suspended ? null : judge(now);
        }
        return next;
    }

    long resumeAt() {
        return betweenRounds ? Math.max(nextTurn, nextRound) : nextTurn;
    }

    private long pause() {
        pauses = Math.min(pauses + 1, Byte.MAX_VALUE);
        return Time.pause(pauses - 1);
    }

    private Candidate untried() {
        names.values().forEach(Name::refresh);
        return Stream.of(
                        leader == null ? Stream.<Candidate>empty() : leader.candidates(),
                        candidates().filter(candidate -> candidate == favorite),
                        candidates())
                .flatMap(some -> some)
                .filter(candidate -> !candidate.hadTurn(round))
                .findFirst()
                .orElse(null);
    }

    private void startRound() {
        round++;
        betweenRounds = false;
        suspended = false;
        if (ranOut) {
            turnLimit = Math.min(2 * turnLimit, options.replyTimeout());
            ranOut = false;
        }
        names.values().forEach(name -> name.lookUp(threads, wake));
    }

    /** Nobody needs a connection now. The round will go on where it is. */
    void suspend() {
        suspended = true;
    }

    boolean hasOthers() {
        return hasOthers;
    }

    /** When the current turn runs out. A lookup that brings another candidate shortens it. */
    long turnEnd() {
        names.values().forEach(Name::refresh);
        hasOthers = names.size() > 1 || candidates().anyMatch(each -> each != current);
        return turnStart + Math.min(hasOthers ? turnLimit : Time.FOREVER, options.replyTimeout());
    }

    /** The current candidate has answered the Hello. */
    void answered() {
        everAnswered = true;
    }

    /** It has answered a request that only a leader answers. */
    void served() {
        served = true;
    }

    void turnFailed(Exception why, boolean nothingListens) {
        ranOut |= why instanceof SocketTimeoutException;
        if (why instanceof SeriatimException own && !own.retryable()) {
            refusal = own;
            leave(Candidate.Result.REFUSED, why);
        } else {
            leave(nothingListens ? Candidate.Result.NOTHING_LISTENS : Candidate.Result.OTHER, why);
        }
    }

    void connectionLost(Exception why) {
        if (served) {
            served = false;
            pauses = 0;
            redirects = 0;
            ranOut = false;
            turnLimit = firstLimit();
            startRound();
            if (why instanceof SocketTimeoutException || why instanceof ServerException) {
                current.takeTurn(round); // It is silent, or has sent the client away.
            } else {
                favorite = current;
            }
        }
        leave(Candidate.Result.OTHER, why);
    }

    private void leave(Candidate.Result result, Exception why) {
        current.ended(result, why);
        trouble = why;
        String named = why instanceof ServerException answer ? answer.leader() : "";
        Address target = Address.tcp(named).orElse(null);
        if (target == null) {
            redirects = 0;
            if (leader != null && leader.candidates().allMatch(each -> each.hadTurn(round))) {
                leader = null;
            }
            return;
        }
        leader = names.containsKey(target) ? names.get(target) : learn(target);
        // Members that name each other during an election must not be chased without a pause.
        if (++redirects >= REDIRECTS_BEFORE_PAUSE) {
            redirects = 0;
            nextTurn = Time.now() + pause();
        }
    }

    private Name learn(Address address) {
        if (names.size() == given.size() + LEARNED_MAX) {
            names.remove(names.keySet().stream().skip(given.size()).findFirst().orElseThrow());
        }
        Name name = new Name(address);
        names.put(address, name);
        name.lookUp(threads, wake);
        return name;
    }

    /** Why calls fail at the end of this round, or null if they wait on. */
    private SeriatimException judge(long now) {
        if (allRefuse()) {
            return listedRefusal();
        }
        // A server that has answered before is probably restarting.
        if (everAnswered
                || options.hasTimeout()
                || now - createdAt < MISSING_SERVER
                || names.values().stream().anyMatch(Name::isPending)
                || candidates().anyMatch(each -> each.result() == Candidate.Result.OTHER)) {
            return null;
        }
        return failure(
                "cannot connect (check the address, start a server with `seriatim "
                        + (options.isForTables() ? "tables serve" : "serve")
                        + "`, or set a timeout to wait for one that is starting)");
    }

    private boolean allRefuse() {
        return names.values().stream().allMatch(Name::hasAnswer)
                && candidates().anyMatch(Route::refused)
                && candidates().allMatch(each -> refused(each) || each.isUnusedLoopback());
    }

    private static boolean refused(Candidate candidate) {
        return candidate.result() == Candidate.Result.REFUSED;
    }

    /** The error for all waiting calls if the round that has just ended was final, or null. */
    SeriatimException takeVerdict() {
        SeriatimException taken = verdict;
        verdict = null;
        return taken;
    }

    /** The error of a call that gives up without a connection. */
    SeriatimException failure(String summary) {
        return refusal != null && !everAnswered
                ? listedRefusal()
                : new UnavailableException(summary + ": " + report(), trouble);
    }

    private SeriatimException listedRefusal() {
        return refusal.withMessage(report());
    }

    private String report() {
        return names.values().stream().flatMap(Name::report).collect(Collectors.joining("; "));
    }

    @Override
    public String toString() {
        return given.stream().map(Address::toString).collect(Collectors.joining(","));
    }
}
