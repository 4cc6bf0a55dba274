package seriatim;

import java.util.function.Consumer;

/**
 * The calls that an engine has accepted, until their callers are told. No {@link Error} can lose
 * one: the lists allocate nothing, and no method is called in the middle of a change.
 */
final class Calls {
    /** A call's place in the lists. */
    static class Node {
        private Call<?> previous;
        private Call<?> next;
        private Call<?> nextEnded;
    }

    private Call<?> first;
    private Call<?> last;
    private Call<?> firstEnded;
    private Call<?> lastEnded;

    /** The only field that belongs to the I/O thread. The engine's lock guards the others. */
    private Call<?> untold;

    /** Does nothing if the call is there already. */
    void add(Call<?> call) {
        Node node = call;
        if (call == first || node.previous != null) {
            return;
        }
        node.previous = last;
        if (last == null) {
            first = call;
        } else {
            ((Node) last).next = call;
        }
        last = call;
    }

    /**
     * Removes a call, which need not have been added. With {@code tells}, its caller is to be told.
     */
    void end(Call<?> call, boolean tells) {
        Node node = call;
        if (call == first) {
            first = node.next;
        } else if (node.previous != null) {
            ((Node) node.previous).next = node.next;
        }
        if (call == last) {
            last = node.previous;
        } else if (node.next != null) {
            ((Node) node.next).previous = node.previous;
        }
        node.previous = null;
        node.next = null;
        if (!tells) {
            return;
        }
        if (firstEnded == null) {
            firstEnded = call;
        } else {
            ((Node) lastEnded).nextEnded = call;
        }
        lastEnded = call;
    }

    /** Visits the calls in progress, oldest first. The action may end the one that it is given. */
    void forEach(Consumer<Call<?>> action) {
        Call<?> call = first;
        while (call != null) {
            Call<?> next = ((Node) call).next;
            action.accept(call);
            call = next;
        }
    }

    /** Lets blocked callers fail by themselves, if there is no memory for their errors. */
    void wakeOverdue(long now) {
        for (Call<?> call = first; call != null; call = ((Node) call).next) {
            if (now >= call.deadline()) {
                call.wakeCaller();
            }
        }
    }

    /** Hands the ended calls to {@link #tell}, which must have finished with the earlier ones. */
    void collectEnded() {
        untold = firstEnded;
        firstEnded = null;
        lastEnded = null;
    }

    /** Whether the only call has just ended, and a thread waits for it that could take a loan. */
    boolean hasLoneCaller() {
        return first == null
                && firstEnded != null
                && firstEnded == lastEnded
                && Loan.suits(firstEnded.caller());
    }

    /** Needs no lock. After an error, it goes on with the same call. */
    void tell() {
        while (untold != null) {
            untold.tellCaller();
            Node told = untold;
            untold = told.nextEnded;
            told.nextEnded = null;
        }
    }
}
