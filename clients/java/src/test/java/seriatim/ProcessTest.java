package seriatim;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertFalse;
import static org.junit.Assert.assertSame;
import static org.junit.Assert.assertThrows;
import static org.junit.Assert.assertTrue;

import org.junit.ClassRule;
import org.junit.Test;
import org.junit.rules.Timeout;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URL;
import java.net.URLClassLoader;
import java.time.Duration;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Collectors;

/** A client in a process that runs out of memory or stack, stalls, or hosts other applications. */
public final class ProcessTest {
    @ClassRule public static final Server SERVER = new Server();
    @ClassRule public static final Timeout TIMEOUT = Timeout.seconds(240);

    private static final int PATIENCE_SECONDS = 20;

    private static Set<Thread> clientThreads() {
        return Thread.getAllStackTraces().keySet().stream()
                .filter(thread -> thread.getName().startsWith("seriatim"))
                .collect(Collectors.toSet());
    }

    private static Thread start(Runnable work) {
        Thread thread = new Thread(null, work, "caller", 256 << 10);
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    /** A blocked caller leaves even while the heap is full. A future fails once it is not. */
    @Test
    public void fullHeapKeepsDeadlinesAndIsSurvived() throws Exception {
        Jvm.run("-Xmx16m", FullHeap.class);
    }

    /** Fills its heap while two calls wait for a silent server. */
    public static final class FullHeap {
        private static volatile Object[] hoard;

        private FullHeap() {}

        private static void fill() {
            for (int size = 1 << 20; size > 0; size /= 4) {
                try {
                    while (true) {
                        hoard = new Object[] {hoard, new byte[size]};
                    }
                } catch (OutOfMemoryError _) {
                    continue;
                }
            }
        }

        /** Takes no arguments. */
        public static void main(String[] arguments) throws Exception {
            Peer peer = new Peer();
            Client hasty = peer.client().withTimeout(Duration.ofSeconds(1));
            CompletableFuture<Void> future = hasty.pingAsync();
            Thread caller = start(hasty::ping);
            peer.expect(Op.PING);
            peer.expect(Op.PING);
            caller.join(1); // Links the method while there is memory.
            fill();
            caller.join(PATIENCE_SECONDS * 1000);
            hoard = null;
            assertFalse("the caller outlasts its deadline", caller.isAlive());
            assertThrows(
                    ExecutionException.class, () -> future.get(PATIENCE_SECONDS, TimeUnit.SECONDS));
            CompletableFuture<Void> later = peer.client().pingAsync();
            start(new FutureTask<>(peer::answerPings));
            later.get(PATIENCE_SECONDS, TimeUnit.SECONDS);
        }
    }

    /** Wherever in a call it strikes. */
    @Test
    public void stackOverflowHarmsNoOtherCaller() throws Exception {
        Jvm.run("-Xint", FullStack.class, SERVER.address());
    }

    /** Makes calls with every amount of stack that is too little. */
    public static final class FullStack {
        private FullStack() {}

        /** Calls at each depth on the way back up. Returns how many calls have succeeded. */
        private static int descend(Runnable call, Runnable check) {
            int successes = 0;
            try {
                successes = descend(call, check);
                if (successes < 50) {
                    check.run();
                    call.run();
                    successes++;
                }
                return successes;
            } catch (StackOverflowError _) {
                return successes;
            }
        }

        /** Takes the address. */
        public static void main(String[] arguments) throws Exception {
            Client client = Client.connect(arguments[0]);
            Runnable commit = () -> client.run(tx -> tx.write("stack"));
            // Each call finds the client idle, and so sends its own request.
            AtomicInteger asked = new AtomicInteger();
            AtomicInteger answered = new AtomicInteger();
            Runnable check =
                    () -> {
                        int number = asked.incrementAndGet();
                        while (answered.get() < number) {
                            Thread.yield();
                        }
                    };
            for (Runnable call : List.<Runnable>of(client::ping, client::pingAsync, commit)) {
                call.run();
                FutureTask<Integer> deep = new FutureTask<>(() -> descend(call, check));
                start(deep);
                while (!deep.isDone()) {
                    int number = asked.get();
                    client.ping();
                    while (asked.get() == number && !deep.isDone()) {
                        answered.set(number);
                        Thread.yield();
                    }
                }
                deep.get();
                commit.run();
                client.pingAsync().join();
            }
        }
    }

    /** A reply that has arrived in time counts, although the client reads it too late. */
    @Test
    public void stallIsNotBlamedOnTheServer() throws Exception {
        Set<Thread> others = clientThreads();
        try (Peer peer = new Peer()) {
            Thread io =
                    clientThreads().stream()
                            .filter(thread -> thread.getName().equals("seriatim-io"))
                            .filter(thread -> !others.contains(thread))
                            .findAny()
                            .orElseThrow();
            Duration timeout = Duration.ofSeconds(2);
            CompletableFuture<Void> ping = peer.client().withTimeout(timeout).pingAsync();
            long deadline = Time.now() + timeout.toNanos();
            Peer.Request request = peer.expect(Op.PING);
            Runnable stall =
                    () -> {
                        peer.client().pingAsync(); // Makes the I/O thread wait for the lock.
                        while (io.getState() == Thread.State.RUNNABLE) {
                            Thread.yield();
                        }
                        try {
                            peer.reply(request, new byte[0]);
                        } catch (IOException e) {
                            throw new UncheckedIOException(e);
                        }
                        while (Time.now() <= deadline) {
                            LockSupport.parkNanos(deadline - Time.now());
                        }
                    };
            peer.client().engine().locked(stall);
            ping.join();
        }
    }

    /** A caller that comes from a {@link Loan} may hold an unused permit of an earlier call. */
    @Test
    public void callerThatWakesFirstAfterStallGetsItsReply() throws Exception {
        try (Peer peer = new Peer()) {
            Engine engine = peer.client().engine();
            CompletableFuture<Void> stalled = new CompletableFuture<>();
            CompletableFuture<Void> release = new CompletableFuture<>();
            Call<?> stall = new SimpleCall<>(engine, Time.FOREVER, Op.PING, new Encoder(), _ -> 0);
            stall.listen(() -> {
                stalled.complete(null);
                release.join();
            });
            engine.submit(stall);
            peer.reply(peer.expect(Op.PING), new byte[0]);
            stalled.join();
            Call<Integer> overdue = new SimpleCall<>(engine, 0, Op.PING, new Encoder(), _ -> 1);
            Thread caller =
                    start(() -> {
                        LockSupport.unpark(Thread.currentThread());
                        overdue.await();
                    });
            peer.reply(peer.expect(Op.PING), new byte[0]);
            while (caller.isAlive() && caller.getState() != Thread.State.WAITING) {
                Thread.yield();
            }
            release.complete(null);
            caller.join();
            assertEquals(1, (int) overdue.result());
        }
    }

    /** A commit must get its outcome, whichever thread has failed to read it. */
    @Test
    public void errorOfCallerThatReadsForItselfOnlyRepeatsTheCall() {
        try (Client client = Client.connect(SERVER.address())) {
            Thread caller = Thread.currentThread();
            AtomicInteger ownReads = new AtomicInteger();
            while (ownReads.get() == 0) {
                Call<Integer> call =
                        new SimpleCall<>(
                                client.engine(),
                                Time.FOREVER,
                                Op.PING,
                                new Encoder(),
                                _ -> {
                                    if (Thread.currentThread() == caller
                                            && ownReads.getAndIncrement() == 0) {
                                        throw new OutOfMemoryError();
                                    }
                                    return 1;
                                });
                call.await();
                assertEquals(1, (int) call.result());
            }
        }
    }

    /** Makes the first attempt lose a conflict. */
    private static Transaction loseOnce(Client client, Transaction tx, AtomicInteger attempts) {
        if (attempts.getAndIncrement() == 0) {
            client.run(winner -> winner.write("hot"));
        }
        return tx.write("hot");
    }

    /** The JDK has one timer thread, and a handler of orTimeout can block it. */
    @Test
    public void retryNeedsNoTimerOfTheRuntime() throws Exception {
        CompletableFuture<Void> blocked = new CompletableFuture<>();
        CompletableFuture<Void> release = new CompletableFuture<>();
        CompletableFuture<Void> late = new CompletableFuture<>();
        late.whenComplete((_, _) -> {
            blocked.complete(null);
            release.join();
        });
        late.orTimeout(1, TimeUnit.MILLISECONDS);
        blocked.join();
        try (Client client = SERVER.connect()) {
            AtomicInteger attempts = new AtomicInteger();
            client.runAsync(tx -> CompletableFuture.completedFuture(loseOnce(client, tx, attempts)))
                    .get(PATIENCE_SECONDS, TimeUnit.SECONDS);
            assertEquals(2, attempts.get());
        } finally {
            release.complete(null);
        }
    }

    /** As in a container with two applications. */
    @Test
    public void functionsGetTheirOwnClassLoader() throws Exception {
        Thread thread = Thread.currentThread();
        ClassLoader own = thread.getContextClassLoader();
        Function<Transaction, CompletableFuture<ClassLoader>> look =
                _ ->
                        CompletableFuture.completedFuture(
                                Thread.currentThread().getContextClassLoader());
        for (int i = 0; i < 2; i++) {
            try (URLClassLoader loader = new URLClassLoader(new URL[0], own)) {
                thread.setContextClassLoader(loader);
                try (Client client = SERVER.connect()) {
                    thread.setContextClassLoader(own);
                    assertSame(loader, client.runAsync(look).join());
                }
            }
        }
    }

    /** Its futures still complete. */
    @Test
    public void closedClientLeavesNoThread() throws Exception {
        Client client = SERVER.connect();
        Thread worker =
                client.runAsync(_ -> CompletableFuture.completedFuture(Thread.currentThread()))
                        .join();
        Set<Thread> others = clientThreads();
        client.close();
        Peer.failure(UnavailableException.class, client.pingAsync());
        Set<Thread> own = clientThreads();
        own.removeAll(others);
        own.add(worker);
        for (Thread thread : own) {
            thread.join(PATIENCE_SECONDS * 1000);
            assertFalse(thread.getName(), thread.isAlive());
        }
    }

    /** As by {@code completeOnTimeout}. The holder gets no client that it could close. */
    @Test
    public void connectCompletedByItsHolderLeavesNoConnection() throws IOException {
        List<Consumer<CompletableFuture<Client>>> ends =
                List.of(future -> future.cancel(true), future -> future.complete(null));
        try (ServerSocket silent = new ServerSocket(0, 8, InetAddress.getByName("127.0.0.1"))) {
            for (Consumer<CompletableFuture<Client>> end : ends) {
                CompletableFuture<Client> connecting =
                        Client.connectAsync("127.0.0.1:" + silent.getLocalPort(), Peer.PATIENT);
                try (Socket socket = silent.accept()) {
                    socket.setSoTimeout(PATIENCE_SECONDS * 1000);
                    end.accept(connecting);
                    socket.getInputStream().readAllBytes(); // Ends when the client has closed.
                }
            }
        }
    }

    /** By join, by get, and by both. */
    @Test
    public void wrappedConflictIsRetried() throws Exception {
        try (Client client = SERVER.connect()) {
            AtomicInteger joins = new AtomicInteger();
            client.run(tx -> loseOnce(client, tx, joins).commitAsync().join());
            AtomicInteger gets = new AtomicInteger();
            client.run(tx -> loseOnce(client, tx, gets).commitAsync().get());
            AtomicInteger both = new AtomicInteger();
            client.runAsync(
                            tx -> {
                                try {
                                    loseOnce(client, tx, both).commitAsync().get();
                                    return CompletableFuture.completedFuture(null);
                                } catch (ExecutionException | InterruptedException e) {
                                    throw new CompletionException(e);
                                }
                            })
                    .join();
            assertEquals(List.of(2, 2, 2), List.of(joins.get(), gets.get(), both.get()));
        }
    }

    /** After the last attempt, and after the function's own commit, it comes back unchanged. */
    @Test
    public void wrappedConflictIsNotAlwaysRetried() {
        try (Client client = SERVER.connect()) {
            IOException wrapped = new IOException(new ConflictException(1, "a", 1, 1, ""));
            for (boolean commits : List.of(false, true)) {
                AtomicInteger attempts = new AtomicInteger();
                TransactionFunction<Void, IOException> function =
                        tx -> {
                            attempts.incrementAndGet();
                            assertTrue(!commits || tx.write("a").commit() > 0);
                            throw wrapped;
                        };
                TransactionOptions twice = TransactionOptions.defaults().withRetries(1);
                assertSame(
                        wrapped,
                        assertThrows(IOException.class, () -> client.run(twice, function)));
                assertEquals(commits ? 1 : 2, attempts.get());
            }
        }
    }
}
