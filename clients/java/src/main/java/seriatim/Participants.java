package seriatim;

import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;

/** The participants of one transaction. They learn its outcome at most once. */
final class Participants {
    /** A participant with nothing to flush: its writes come first. */
    interface Undo extends Participant {}

    private final List<Participant> enlisted = new ArrayList<>();
    private Set<Participant> known;
    private boolean told;

    synchronized void enlist(Participant participant) {
        if (known == null) {
            known = Collections.newSetFromMap(new IdentityHashMap<>(4));
        }
        if (known.add(participant)) {
            enlisted.add(participant);
        }
    }

    synchronized int size() {
        return enlisted.size();
    }

    boolean isEmpty() {
        return size() == 0;
    }

    synchronized Participant get(int index) {
        return enlisted.get(index);
    }

    void flush(int index, Transaction tx) {
        try {
            get(index).flush(tx);
        } catch (Exception e) {
            keepInterrupt(e);
            throw new ParticipantException(
                    "a participant failed to flush, so the transaction cannot commit", e);
        }
    }

    /** Runs all rollbacks, and returns the first failure or null. */
    Exception rollBack(Transaction tx) {
        Exception failure = null;
        // An interrupt is often the reason for the rollback, and must not make the stores' I/O
        // fail.
        boolean interrupted = Thread.interrupted();
        try {
            for (int i = enlisted.size() - 1; i >= 0; i--) {
                try {
                    enlisted.get(i).rollback(tx);
                } catch (Exception e) {
                    interrupted |= e instanceof InterruptedException;
                    Log.warn("a rollback of " + tx + " failed", e);
                    failure = failure == null ? e : failure;
                }
            }
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
        return failure;
    }

    void committed(Transaction tx) {
        if (told) {
            return;
        }
        told = true;
        for (Participant participant : enlisted) {
            try {
                participant.committed(tx);
            } catch (Exception | Error e) {
                keepInterrupt(e);
                Log.warn("a participant failed after " + tx + " had committed", e);
            }
        }
    }

    private static void keepInterrupt(Throwable error) {
        if (error instanceof InterruptedException) {
            Thread.currentThread().interrupt();
        }
    }
}
