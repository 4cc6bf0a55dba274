package seriatim;

import java.io.IOException;
import java.nio.channels.ClosedSelectorException;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.util.concurrent.atomic.AtomicReference;

/**
 * Lets a lone caller wait for the socket in place of the I/O thread, which saves a thread switch
 * for each reply. All reads are under the engine's lock, so it only picks the thread to wake.
 *
 * <p>The I/O thread starts a loan only while no reply is due, and ends it with its next turn. So
 * the sender of a request sees the loan, and either takes it or wakes that thread. Whatever else
 * ends a call causes such a turn, which wakes the caller.
 */
final class Loan {
    /** The longest time for which the end of an idle connection goes unnoticed. */
    static final long DURATION = 25 * Time.MILLISECOND;

    private final Selector selector = Selector.open();
    private final AtomicReference<Call<?>> borrower = new AtomicReference<>();
    private volatile boolean running;

    Loan(SocketChannel channel) throws IOException {
        try {
            channel.register(selector, SelectionKey.OP_READ);
        } catch (IOException | Error e) {
            close();
            throw e;
        }
    }

    /** A virtual thread would wait through the JDK's poller thread, and so save no switch. */
    static boolean suits(Thread caller) {
        return caller != null && !caller.isVirtual();
    }

    boolean isRunning() {
        return running;
    }

    void start() {
        borrower.set(null);
        running = true;
    }

    void end() {
        running = false;
        selector.wakeup();
    }

    boolean take(Call<?> call) {
        return suits(Thread.currentThread()) && borrower.compareAndSet(null, call);
    }

    boolean isWith(Call<?> call) {
        return running && borrower.get() == call;
    }

    void giveBack(Call<?> call) {
        borrower.compareAndSet(call, null);
    }

    /** Waits for a moment, and returns whether the socket has input. */
    boolean awaitInput() {
        try {
            return selector.select(_ -> {}, DURATION / Time.MILLISECOND) > 0;
        } catch (IOException | ClosedSelectorException _) {
            running = false; // The I/O thread's next turn is due soon.
            return false;
        }
    }

    void close() {
        running = false;
        Link.closeQuietly(selector);
    }
}
