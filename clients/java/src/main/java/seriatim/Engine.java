package seriatim;

import java.io.IOException;
import java.nio.channels.Selector;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;

/**
 * Drives the calls of one client: connects, sends, receives, retries, and keeps the deadlines.
 *
 * <p>One lock guards all state, and nothing blocks while it is held. The I/O thread does the work.
 * Only when few requests are in flight does a caller write its own, which saves a thread switch.
 * Otherwise it leaves the call in the inbox, and the I/O thread sends all that have gathered with
 * one write.
 */
final class Engine {
    private static final int DIRECT_BELOW = 4;
    private static final long LINGER = 250 * Time.MILLISECOND;
    private static final long MISSING_SERVER = Time.SECOND;
    private static final int IMMEDIATE_REDIRECTS = 3;
    private static final int SHARERS_MAX = 256;
    private static final int LOOK_AHEAD = 64;

    private final ClientOptions options;
    private final Route route;
    private final Session session;
    private final Stores stores = new Stores();
    private final Selector selector;
    private final Thread thread = Threads.daemon("seriatim-io", this::run);
    private final long createdAt = Time.now();
    private final Queue<Call<?>> inbox = new ConcurrentLinkedQueue<>();
    private final AtomicBoolean asleep = new AtomicBoolean();
    private final AtomicInteger openTransactions = new AtomicInteger();
    private volatile boolean quiet;
    private volatile boolean closed;

    private final ReentrantLock lock = new ReentrantLock();
    private final ArrayDeque<Call<?>> waiting = new ArrayDeque<>();
    private final List<Call<?>> paused = new ArrayList<>();
    private List<Call<?>> ended = new ArrayList<>();
    private Link link;
    private Dial dial;
    private long dialAt;
    private int failures;
    private Exception trouble;
    private long graceEnd;
    private long lingerEnd;
    private boolean stopped;

    /** No timer is due before this moment. It may be too early, which costs one scan. */
    private long nextTimer = Time.NEVER;

    private boolean mustWake;

    private Engine(Route route, ClientOptions options) throws IOException {
        this.route = route;
        this.options = options;
        session = new Session(options);
        selector = Selector.open();
    }

    static Engine start(String addresses, ClientOptions options) {
        try {
            Engine engine =
                    new Engine(new Route(addresses), Objects.requireNonNull(options, "options"));
            engine.thread.start();
            return engine;
        } catch (IOException e) {
            throw new UnavailableException("cannot open a selector: " + e.getMessage(), e);
        }
    }

    ClientOptions options() {
        return options;
    }

    Stores stores() {
        return stores;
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

    void submit(Call<?> call) {
        call.startClock(Time.now());
        inbox.add(call);
        if (closed) {
            locked(this::admit);
            wake();
        } else if (quiet && !lock.isHeldByCurrentThread() && lock.tryLock()) {
            try {
                admit();
                send();
            } finally {
                unlock();
            }
        } else {
            wake();
        }
    }

    /** Aborts a transaction that no caller has seen, without waiting. */
    void abortUnused(long pointer) {
        submit(SimpleCall.about(this, options.timeout(), Op.ABORT, pointer).asCleanup());
    }

    void locked(Runnable action) {
        lock.lock();
        try {
            action.run();
        } finally {
            unlock();
        }
    }

    /**
     * Tells the callers only now, so that they find the lock free, and a chained begin's reply
     * read.
     */
    private void unlock() {
        if (lock.getHoldCount() > 1) {
            lock.unlock();
            return;
        }
        quiet = link != null && !link.isBlocked() && link.awaited().size() < DIRECT_BELOW;
        boolean wake = mustWake && Thread.currentThread() != thread;
        mustWake = false;
        List<Call<?>> calls = List.of();
        if (!ended.isEmpty()) {
            calls = ended;
            ended = new ArrayList<>();
        }
        lock.unlock();
        if (wake) {
            selector.wakeup();
        }
        calls.forEach(Call::tellListener);
    }

    private void wake() {
        if (asleep.compareAndSet(true, false)) {
            selector.wakeup();
        }
    }

    void ended(Call<?> call) {
        ended.add(call);
    }

    void requeue(Call<?> call) {
        if (call.notBefore() > Time.now()) {
            paused.add(call);
            dueAt(call.notBefore());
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
        locked(
                () -> {
                    if (!closed) {
                        closed = true;
                        lingerEnd = Time.now() + LINGER;
                        admit();
                        forEachCall(
                                call -> {
                                    if (!call.isCleanup()) {
                                        call.giveUp(UnavailableException.closed(null));
                                    }
                                });
                        dueAt(0);
                    }
                });
        try {
            thread.join();
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private void run() {
        Throwable crash = null;
        try {
            boolean readable = false;
            for (long until = turn(false); until >= 0; until = turn(readable)) {
                Thread.interrupted(); // A stray interrupt would turn every select into a poll.
                asleep.set(true);
                int ready =
                        inbox.isEmpty()
                                ? selector.select(key -> {}, Time.millisUntil(until))
                                : selector.selectNow(key -> {});
                asleep.set(false);
                readable = ready > 0;
            }
        } catch (IOException | RuntimeException | Error e) {
            crash = e;
        }
        SeriatimException why = UnavailableException.closed(crash);
        locked(() -> stop(why));
        if (crash != null) {
            Log.warn("the I/O thread failed, and the client is closed", crash);
        }
    }

    /** Does all that is due. Returns the moment until which the thread may sleep, or -1 to stop. */
    private long turn(boolean readable) {
        lock.lock();
        try {
            long now = Time.now();
            if (readable && link != null) {
                receive(now);
            }
            admit();
            if (now >= nextTimer) {
                runTimers(now);
            }
            if (link == null && !closed) {
                connect(now);
            }
            send();
            if (closed && (link == null || now >= lingerEnd || !isCleaningUp())) {
                return -1;
            }
            return closed ? Math.min(nextTimer, lingerEnd) : nextTimer;
        } finally {
            unlock();
        }
    }

    private boolean isCleaningUp() {
        return !inbox.isEmpty()
                || waiting.stream().anyMatch(Call::isCleanup)
                || link.awaited().stream()
                        .anyMatch(
                                exchange ->
                                        exchange.op() == Op.BEGIN
                                                || exchange.calls().get(0).isCleanup());
    }

    private void stop(SeriatimException why) {
        closed = true;
        stopped = true;
        admit();
        forEachCall(call -> call.giveUp(why));
        waiting.clear();
        paused.clear();
        if (dial != null) {
            dial.abandon();
        }
        if (link != null) {
            link.close();
        }
        link = null;
        Link.closeQuietly(selector);
    }

    private void admit() {
        for (Call<?> call = inbox.poll(); call != null; call = inbox.poll()) {
            if (stopped || closed && !call.isCleanup()) {
                call.giveUp(UnavailableException.closed(null));
            } else {
                waiting.add(call);
                dueAt(call.deadline());
                mustWake |= link == null || closed;
            }
        }
    }

    private void forEachCall(Consumer<Call<?>> action) {
        waiting.forEach(action);
        paused.forEach(action);
        if (link != null) {
            link.awaited().forEach(exchange -> exchange.calls().forEach(action));
        }
    }

    private void runTimers(long now) {
        nextTimer = Time.NEVER;
        forEachCall(
                call -> {
                    if (!call.isDone() && now >= call.deadline()) {
                        call.expire(link == null ? trouble : null);
                    } else if (!call.isDone()) {
                        dueAt(call.deadline());
                    }
                });
        waiting.removeIf(Call::isDone);
        List<Call<?>> resting = new ArrayList<>(paused);
        paused.clear();
        resting.stream().filter(call -> !call.isDone()).forEach(this::requeue);
        if (link != null) {
            try {
                dueAt(link.checkHealth(now, options.replyTimeout(), silenceTimeout()));
            } catch (IOException e) {
                lose(e);
            }
        }
    }

    /** With nowhere else to go, leaving a silent server early gains nothing. */
    private long silenceTimeout() {
        return route.hasOthers() ? options.silenceTimeout() : Time.FOREVER;
    }

    /** The time that a server has to show a sign of life. */
    private long patience() {
        return Math.min(options.replyTimeout(), silenceTimeout());
    }

    private void receive(long now) {
        try {
            if (link.receive(now)) {
                failures = 0;
            }
        } catch (IOException | SeriatimException e) {
            lose(e);
        }
    }

    private void send() {
        if (link == null) {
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
        List<Call<?>> calls = List.of(call);
        if (!waiting.isEmpty() && call.shares(call)) {
            calls = gather(call);
        }
        link.send(calls, session.known(), now);
        dueAt(now + patience());
        Call<?> follower = call.takeFollower(link.server());
        if (follower != null) {
            follower.startClock(now);
            link.send(List.of(follower), session.known(), now);
        }
    }

    /**
     * Takes the waiting calls that can share this one's request. It looks only so far, to stay
     * linear.
     */
    private List<Call<?>> gather(Call<?> first) {
        List<Call<?>> calls = new ArrayList<>();
        calls.add(first);
        ArrayDeque<Call<?>> others = new ArrayDeque<>();
        while (!waiting.isEmpty()
                && calls.size() < Math.min(link.server().beginLimit(), SHARERS_MAX)
                && others.size() < LOOK_AHEAD) {
            Call<?> next = waiting.remove();
            if (!next.isDone() && first.shares(next)) {
                calls.add(next);
            } else {
                others.push(next);
            }
        }
        others.forEach(waiting::push);
        return calls;
    }

    private void lose(Exception why) {
        Link lost = link;
        link = null;
        lost.close();
        graceEnd = Time.now() + lost.server().gracePeriod();
        lost.awaited().forEach(exchange -> exchange.calls().forEach(call -> call.lost(why)));
        moveOn(why);
    }

    private void moveOn(Exception why) {
        trouble = why;
        // Members that name each other during an election must not be chased without a pause.
        boolean immediately = route.leave(why) && failures < IMMEDIATE_REDIRECTS;
        dialAt = Time.now() + (immediately ? 0 : Time.pause(failures));
        failures = Math.min(failures + 1, Byte.MAX_VALUE);
        dueAt(dialAt);
    }

    private void connect(long now) {
        if (dial != null && (dial.isDone() || now >= dial.deadline())) {
            finishDial(now);
        }
        boolean needed = !waiting.isEmpty() || now < graceEnd && openTransactions.get() > 0;
        if (link == null && dial == null && needed && now >= dialAt) {
            dial = new Dial(route.current(), options.tls(), session.hello(), now + patience());
            dial.start(selector::wakeup);
        }
        if (dial != null) {
            dueAt(dial.deadline());
        } else if (link == null && needed) {
            dueAt(dialAt);
        }
    }

    private void finishDial(long now) {
        Dial finished = dial;
        dial = null;
        try {
            Link fresh = finished.finish();
            session.welcome(fresh.server());
            fresh.register(selector);
            link = fresh;
            route.answered();
            // What came with the Hello's reply has left the socket, so no selector would report it.
            receive(now);
        } catch (IOException e) {
            finished.abandon();
            boolean nothingListens = route.allMissing(finished.foundNothing());
            // A server that has answered before is probably restarting.
            if (nothingListens
                    && session.server() == null
                    && !options.hasTimeout()
                    && now - createdAt >= MISSING_SERVER) {
                failWaiting(
                        new UnavailableException(
                                e.getMessage()
                                        + "; set a timeout to wait for a server that is starting",
                                e));
            }
            moveOn(e);
        } catch (SeriatimException e) {
            finished.abandon();
            if (!(e instanceof ServerException && ((ServerException) e).isTransient())) {
                failWaiting(e);
            }
            moveOn(e);
        }
    }

    private void failWaiting(SeriatimException why) {
        graceEnd = 0;
        forEachCall(call -> call.giveUp(why));
        waiting.clear();
        paused.clear();
    }

    @Override
    public String toString() {
        return route.toString();
    }
}
