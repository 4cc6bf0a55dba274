package seriatim;

import java.io.IOException;
import java.nio.channels.Selector;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/**
 * Drives the calls of one client: connects, sends, receives, retries, and keeps the deadlines.
 *
 * <p>One lock guards all state, and nothing blocks while it is held. The I/O thread does the work.
 * Only when few calls are in flight does a caller write its own, which saves a thread switch.
 * Otherwise it leaves the call in the inbox, and the I/O thread sends all that have gathered with
 * one write. A lone caller also reads its own replies, by a {@link Loan}.
 *
 * <p>An {@link Error} can strike any thread at any point. So the lock is a monitor, which is always
 * released, and only the I/O thread tells other threads. After an error, nothing more is sent until
 * that thread has replaced the connection and the queues, from the list of {@link Calls}.
 */
final class Engine {
    private static final int DIRECT_BELOW = 4;
    private static final long LINGER = 250 * Time.MILLISECOND;
    private static final int SHARERS_MAX = 256;
    private static final int LOOK_AHEAD = 64;

    /** Under overload the server denies larger frames first, which would harm a small commit. */
    private static final int SHARED_BYTES_MAX = 4 << 10;

    /** Bounds the harm if a caller's stack overflows just as it wakes the I/O thread. */
    private static final long SLEEP_MAX = Time.SECOND;

    private static final long CLOSE_WAIT_MILLIS = 2000;
    private static final long WARNING_INTERVAL = 10 * Time.SECOND;

    private final ClientOptions options;
    private final Threads threads = new Threads();
    private final Executor executor;
    private final Route route;
    private final Session session;
    private final Stores stores = new Stores();
    private final PartialLeases partialLeases = new PartialLeases();
    private final Spares spares = new Spares();
    private final Thread thread = threads.daemon("seriatim-io", this::run);
    private final Queue<Call<?>> inbox = new ConcurrentLinkedQueue<>();
    private final AtomicBoolean asleep = new AtomicBoolean();
    private final AtomicInteger openTransactions = new AtomicInteger();
    private final Runnable sendInbox =
            () -> {
                admit();
                send();
            };
    private final Runnable receiveLent = this::receiveLent;
    private volatile Selector selector;

    /** The latest one, or null. */
    private volatile Loan loan;

    /** The lock is free, and few calls are in flight. */
    private volatile boolean quiet;

    private volatile boolean closed;

    /** The error that has interrupted a change of the state, or null. */
    private volatile Throwable damage;

    private final Object lock = new Object();
    private final Calls calls = new Calls();
    private ArrayDeque<Call<?>> waiting = new ArrayDeque<>();
    private Queue<Call<?>> paused = newPaused();
    private final Map<List<?>, EndCall> successors = new HashMap<>();
    private Link link;
    private Dial dial;

    /** By then every transaction has passed its deadline, even one that was never closed. */
    private long openUntil;

    /** Until then it has had several callers, for which a loan would cost more than it saves. */
    private long sharedUntil;

    private long lingerEnd;
    private long nextWarning;
    private boolean stopped;

    /** No timer is due before this moment. It may be too early, which costs one scan. */
    private long nextTimer = Time.NEVER;

    private boolean mustWake;

    private Engine(List<Address> addresses, ClientOptions options) throws IOException {
        this.options = options;
        executor = threads.executor(options.executor());
        route = new Route(addresses, options, threads, this::wakeNow);
        session = new Session(options);
        selector = Selector.open();
    }

    static Engine start(String addresses, ClientOptions options) {
        Preload.classes();
        try {
            Engine engine =
                    new Engine(
                            Address.parseAll(addresses),
                            Objects.requireNonNull(options, "options"));
            engine.thread.start();
            return engine;
        } catch (IOException e) {
            throw new UnavailableException("cannot open a selector: " + e.getMessage(), e);
        }
    }

    /** A new engine for the same database and settings, also after this one is closed. */
    Engine sibling() {
        Engine sibling = start(route.toString(), options);
        sibling.locked(() -> sibling.session.welcome(session.server()));
        return sibling;
    }

    private static Queue<Call<?>> newPaused() {
        return new PriorityQueue<>(Comparator.comparingLong(Call::notBefore));
    }

    Threads threads() {
        return threads;
    }

    Executor executor() {
        return executor;
    }

    boolean isClosed() {
        return closed;
    }

    boolean isDamaged() {
        return damage != null;
    }

    ClientOptions options() {
        return options;
    }

    PartialLeases partialLeases() {
        return partialLeases;
    }

    Stores stores() {
        return stores;
    }

    Spares spares() {
        return spares;
    }

    /** Takes the spare of a reply, whether or not a caller still waits for it. Needs the lock. */
    void keepSpare(TableOptions begun, long pointer) {
        if (closed) {
            StepCall.abortSpare(this, pointer);
        } else {
            dueAt(spares.add(begun, pointer));
        }
    }

    private void expireSpares(long moment) {
        spares.removeExpired(moment).forEach(pointer -> StepCall.abortSpare(this, pointer));
        dueAt(spares.nextExpiry());
    }

    Session session() {
        return session;
    }

    /**
     * While a transaction is open, a lost connection is replaced without waiting for a call, to
     * meet the grace period.
     */
    void countOpen(int change) {
        openTransactions.addAndGet(change);
    }

    /** The ends that go on in the background: one for each request, however often it failed. */
    Map<List<?>, EndCall> successors() {
        return successors;
    }

    void began(Lifetime lifetime) {
        openUntil = Math.max(openUntil, lifetime.deadline());
    }

    void submit(Call<?> call) {
        if (enqueue(call) != null) {
            wakeNow();
        }
    }

    /** For a caller that will block. If it can take a loan, it reads until its reply is there. */
    void submitAndRead(Call<?> call) {
        Loan lent = enqueue(call);
        if (lent == null) {
            return;
        }
        if (lent.take(call)) {
            while (!call.isDone()
                    && lent.isWith(call)
                    && damage == null
                    && !Thread.currentThread().isInterrupted()) {
                try {
                    if (lent.awaitInput()) {
                        locked(receiveLent);
                    }
                } catch (RuntimeException | Error _) {
                    break; // The I/O thread repairs any damage, and finds the call's outcome.
                }
            }
            lent.giveBack(call);
        }
        if (!call.isDone()) {
            wakeNow();
        }
    }

    private void receiveLent() {
        if (link != null && damage == null) {
            receive(Time.now());
        }
        mustWake |= link == null || !link.awaited().isEmpty() || !waiting.isEmpty();
    }

    /**
     * Returns the running loan, if there is one: the I/O thread would then not notice the reply.
     */
    private Loan enqueue(Call<?> call) {
        call.startClock(Time.now());
        inbox.add(call);
        if (closed) {
            locked(this::admit);
            wake();
        } else if (quiet) {
            locked(sendInbox);
        } else {
            wake();
        }
        Loan latest = loan;
        return latest != null && latest.isRunning() ? latest : null;
    }

    /** Aborts a transaction that no caller has seen, without waiting. */
    void abortUnused(long pointer, Lifetime lifetime) {
        submit(new EndCall(this, options.timeout(), pointer, lifetime).noWritesRemain());
    }

    void locked(Runnable action) {
        boolean wake = true;
        try {
            synchronized (lock) {
                quiet = false;
                try {
                    action.run();
                } catch (RuntimeException | Error e) {
                    damage = e;
                    throw e;
                }
                wake = mustWake;
                release();
            }
        } finally {
            if (wake) {
                wakeNow();
            }
        }
    }

    private void release() {
        mustWake = false;
        quiet =
                damage == null
                        && link != null
                        && !link.isBlocked()
                        && link.awaitedCalls() < DIRECT_BELOW;
    }

    private void wake() {
        if (asleep.compareAndSet(true, false)) {
            try {
                wakeNow();
            } catch (Error e) {
                asleep.set(true); // The next caller must try again.
                throw e;
            }
        }
    }

    private void wakeNow() {
        selector.wakeup();
    }

    /** Once the I/O thread has stopped, a call ends before its submit returns. */
    void ended(Call<?> call) {
        if (!stopped) {
            boolean tells = call.caller() != Thread.currentThread() || call.hasListener();
            mustWake |= tells || closed;
            calls.end(call, tells);
        }
    }

    void requeue(Call<?> call) {
        if (call.notBefore() != 0 && call.notBefore() > Time.now()) {
            paused.add(call);
            mustWake = true;
        } else {
            waiting.add(call);
        }
    }

    private void dueAt(long moment) {
        if (moment < nextTimer) {
            nextTimer = moment;
            mustWake = true;
        }
    }

    /** Fails the calls in progress. Aborts that are on their way get a moment to finish. */
    void close() {
        locked(() -> {
            if (!closed) {
                expireSpares(Time.NEVER);
                closed = true;
                lingerEnd = Time.now() + LINGER;
                admit();
                calls.forEach(call -> {
                    if (!call.isCleanup()) {
                        call.giveUp(UnavailableException.closed());
                    }
                });
                dueAt(0);
            }
        });
        try {
            thread.join(CLOSE_WAIT_MILLIS);
        } catch (InterruptedException _) {
            Thread.currentThread().interrupt();
        }
    }

    private void run() {
        long until = 0;
        while (true) {
            try {
                Thread.interrupted(); // A stray interrupt would turn every wait into a poll.
                if (damage != null) {
                    recover();
                    until = 0;
                }
                until = turn(until);
                // Only now, so that callers find the lock free, and a chained begin's reply read.
                calls.tell();
                threads.callbacks().resume();
                if (until < 0) {
                    threads.close();
                    return;
                }
            } catch (IOException | RuntimeException | Error e) {
                damage = e;
            }
        }
    }

    /**
     * Sleeps at most until a moment, and does all that is due. Returns the next such moment, or -1
     * to stop.
     */
    private long turn(long until) throws IOException {
        asleep.set(true);
        boolean sleeps = until > 0 && inbox.isEmpty();
        boolean readable = sleeps && selector.select(_ -> {}, Time.millisUntil(until)) > 0;
        asleep.set(false);
        long now = Time.now();
        // After the clock was read: if this process was stopped, a reply that is there still
        // counts.
        if (!readable && (!sleeps || now >= until)) {
            readable = selector.selectNow(_ -> {}) > 0;
        }
        synchronized (lock) {
            quiet = false;
            try {
                long next = damage == null ? work(readable, now) : 0;
                calls.collectEnded();
                release();
                return next;
            } catch (RuntimeException | Error e) {
                damage = e; // Before a caller can take the lock.
                throw e;
            }
        }
    }

    private long work(boolean readable, long now) {
        // The selector has not watched a lent socket, so timers must wait for another turn.
        if (link != null && link.takeBack()) {
            return 0;
        }
        if (readable && link != null) {
            receive(now);
        }
        admit();
        while (!paused.isEmpty() && paused.peek().notBefore() <= now) {
            waiting.add(paused.remove());
        }
        if (now >= nextTimer) {
            runTimers(now);
        }
        send();
        if (closed && (link == null || now >= lingerEnd || !isCleaningUp())) {
            stop();
            return -1;
        }
        long until = Math.min(now + SLEEP_MAX, closed ? lingerEnd : Time.NEVER);
        if (link == null) {
            until = Math.min(until, connect(now));
        } else if (calls.hasLoneCaller() && link.awaited().isEmpty() && now >= sharedUntil) {
            loan = link.lend();
            until = Math.min(until, now + Loan.DURATION);
        } else if (link.awaitedCalls() > 1) {
            sharedUntil = now + Loan.DURATION;
        }
        until = Math.min(until, nextTimer);
        return paused.isEmpty() ? until : Math.min(until, paused.peek().notBefore());
    }

    /** Keeps the deadlines with whatever memory there is, and then rebuilds the state. */
    private void recover() throws IOException {
        LockSupport.parkNanos(Threads.BREATHER);
        synchronized (lock) {
            admit();
            calls.wakeOverdue(Time.now());
        }
        tellAll();
        synchronized (lock) {
            expire(Time.now());
        }
        tellAll();
        synchronized (lock) {
            rebuild();
        }
    }

    private void tellAll() {
        calls.tell();
        synchronized (lock) {
            calls.collectEnded();
        }
        calls.tell();
    }

    private void rebuild() throws IOException {
        Throwable cause = damage;
        IOException why = new IOException("an error in this process: " + cause, cause);
        waiting = new ArrayDeque<>();
        paused = newPaused();
        // The old one may be stuck with a channel that was only half closed.
        Selector old = selector;
        selector = Selector.open();
        Link.closeQuietly(old);
        boolean wasConnected = link != null;
        disconnect();
        if (wasConnected) {
            route.connectionLost(why);
        }
        calls.forEach(call -> call.lost(why));
        nextTimer = 0;
        damage = null;
        if (Time.now() >= nextWarning) {
            nextWarning = Time.now() + WARNING_INTERVAL;
            threads.callbacks().execute(() -> Log.warn("reconnecting after an error", cause));
        }
    }

    private void disconnect() {
        spares.clear();
        if (dial != null) {
            dial.abandon();
            dial = null;
        }
        if (link != null) {
            link.close();
            link = null;
        }
    }

    private boolean isCleaningUp() {
        return !inbox.isEmpty()
                || waiting.stream().anyMatch(Call::isCleanup)
                || link.awaited().stream().anyMatch(Engine::delaysClose);
    }

    /** Whether the request ends a transaction, or its reply may bring one to end. */
    private static boolean delaysClose(Exchange exchange) {
        Call<?> call = exchange.calls().get(0);
        return exchange.op() == Op.BEGIN || call.isCleanup() || call.spareOptions() != null;
    }

    private void stop() {
        admit();
        failAll(UnavailableException.closed());
        disconnect();
        Link.closeQuietly(selector);
        stopped = true;
    }

    /** A call leaves the inbox only when it is safe in {@link #calls}. */
    private void admit() {
        for (Call<?> call = inbox.peek(); call != null; call = inbox.peek()) {
            if (stopped || closed && !call.isCleanup()) {
                call.giveUp(UnavailableException.closed());
            } else if (!call.isDone()) {
                calls.add(call);
                if (damage == null) {
                    requeue(call);
                }
                dueAt(call.deadline());
                mustWake |= link == null || closed;
            }
            inbox.remove();
        }
    }

    private void expire(long now) {
        calls.forEach(call -> {
            if (now >= call.deadline()) {
                call.expire();
            } else {
                dueAt(call.deadline());
            }
        });
    }

    /** The error of a call at its deadline. {@code setback} made it retry last, and may be null. */
    SeriatimException timedOut(long timeout, Exception setback) {
        String within = " within " + timeout / Time.MILLISECOND + " ms";
        if (link == null) {
            return route.failure("no reply" + within);
        }
        String detail =
                setback == null ? "" : "; the last attempt failed with: " + Text.reason(setback);
        return new UnavailableException("no reply from " + route + within + detail, setback);
    }

    private void runTimers(long now) {
        nextTimer = Time.NEVER;
        expire(now);
        expireSpares(now);
        waiting.removeIf(Call::isDone);
        if (link != null) {
            if (!options.isForTables()) {
                dueAt(link.heartbeat(now, options.silenceTimeout(), hasOpenTransactions(now)));
            }
            try {
                // A table server may hold a reply for long, so only its silence counts.
                long replyTimeout = options.isForTables() ? Time.FOREVER : options.replyTimeout();
                dueAt(link.checkHealth(now, replyTimeout, silenceTimeout()));
            } catch (IOException e) {
                lose(e);
            }
        }
    }

    /** With nowhere else to go, leaving a silent server early gains nothing. */
    private long silenceTimeout() {
        long silence = route.hasOthers() ? options.silenceTimeout() : Time.FOREVER;
        return options.isForTables() ? Math.min(silence, options.replyTimeout() / 2) : silence;
    }

    /** The time that a server has to show a sign of life. */
    private long patience() {
        return Math.min(options.replyTimeout(), silenceTimeout());
    }

    private void receive(long now) {
        try {
            if (link.receive(now)) {
                route.served();
            }
        } catch (IOException | SeriatimException e) {
            lose(e);
        }
    }

    private void send() {
        if (link == null || damage != null) {
            return;
        }
        long now = Time.now();
        try {
            do {
                while (link.hasRoom() && !waiting.isEmpty()) {
                    sendNext(now);
                }
            } while (link.flush() && !waiting.isEmpty());
            mustWake |= link.isBlocked();
        } catch (IOException e) {
            receive(now); // The server may have said why it closed the connection.
            if (link != null) {
                lose(e);
            }
        }
    }

    private void sendNext(long now) {
        Call<?> call = waiting.remove();
        if (call.isDone()) {
            return;
        }
        List<Call<?>> sharers = List.of(call);
        if (!waiting.isEmpty() && call.shares(call)) {
            sharers = gather(call);
        }
        link.send(sharers, session.known(), now);
        dueAt(now + patience());
        Call<?> follower = call.takeFollower();
        if (follower != null && !follower.isDone()) {
            follower.startClock(now);
            calls.add(follower);
            link.send(List.of(follower), session.known(), now);
        }
    }

    /**
     * Takes the waiting calls that can share this one's request. It looks only so far, to stay
     * linear.
     */
    private List<Call<?>> gather(Call<?> first) {
        List<Call<?>> sharers = new ArrayList<>();
        sharers.add(first);
        ArrayDeque<Call<?>> others = new ArrayDeque<>();
        long space = Math.min(SHARED_BYTES_MAX, link.server().bodyLimit()) - first.itemBytes();
        while (!waiting.isEmpty()
                && sharers.size() < Math.min(link.server().beginLimit(), SHARERS_MAX)
                && others.size() < LOOK_AHEAD) {
            Call<?> next = waiting.remove();
            if (!next.isDone() && first.shares(next) && next.itemBytes() <= space) {
                sharers.add(next);
                space -= next.itemBytes();
            } else {
                others.push(next);
            }
        }
        others.forEach(waiting::push);
        return sharers;
    }

    private void lose(Exception why) {
        Link lost = link;
        disconnect();
        lost.awaited().forEach(exchange -> exchange.calls().forEach(call -> call.lost(why)));
        route.connectionLost(why);
        mustWake = true;
    }

    private boolean hasOpenTransactions(long now) {
        return openTransactions.get() > 0 && now < openUntil;
    }

    /** Returns when it must run again. */
    private long connect(long now) {
        if (dial != null) {
            long turnEnd = route.turnEnd();
            if (!dial.isDone() && now < turnEnd) {
                return turnEnd;
            }
            finishDial(now);
            return 0;
        }
        if (waiting.isEmpty() && !hasOpenTransactions(now)) {
            route.suspend();
            return Time.NEVER;
        }
        Candidate next = route.next(now);
        if (next != null) {
            long turnEnd = route.turnEnd();
            dial = new Dial(next, options, session.hello(), turnEnd);
            dial.start(threads, this::wakeNow);
            return turnEnd;
        }
        SeriatimException verdict = route.takeVerdict();
        if (verdict != null) {
            failAll(verdict);
        }
        return route.resumeAt();
    }

    private void finishDial(long now) {
        try {
            Link fresh = dial.finish();
            session.welcome(fresh.server());
            fresh.register(selector);
            link = fresh;
        } catch (IOException | SeriatimException e) {
            route.turnFailed(e, dial.foundNothing());
            disconnect();
            return;
        }
        dial = null;
        route.answered();
        dueAt(now); // Starts the heartbeat.
        // A follower answers Hello and Ping too, and only the leader keeps transactions open.
        if (hasOpenTransactions(now)
                && waiting.stream().allMatch(call -> call.isDone() || call.op() == Op.PING)) {
            submit(SimpleCall.about(this, options.replyTimeout(), Op.STATUS, session.pointer()));
        }
        // What came with the Hello's reply has left the socket, so no selector would report it.
        receive(now);
    }

    private void failAll(SeriatimException why) {
        calls.forEach(call -> call.giveUp(why));
        waiting.clear();
        paused.clear();
    }

    @Override
    public String toString() {
        return route.toString();
    }
}
