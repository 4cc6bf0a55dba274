package seriatim;

import java.util.ArrayList;
import java.util.List;
import java.util.Objects;

/** The participants of one transaction. They learn its outcome at most once. */
final class Participants {
    private final List<Participant> enlisted = new ArrayList<>();
    private boolean told;

    void enlist(Participant participant) {
        Objects.requireNonNull(participant, "participant");
        if (enlisted.stream().noneMatch(other -> other == participant)) {
            enlisted.add(participant);
        }
    }

    void add(Rollback rollback) {
        Objects.requireNonNull(rollback, "rollback");
        enlisted.add(tx -> rollback.run());
    }

    boolean isEmpty() {
        return enlisted.isEmpty();
    }

    void flush(Transaction tx) {
        // By index, because a flush may enlist another participant.
        for (int i = 0; i < enlisted.size(); i++) {
            try {
                enlisted.get(i).flush(tx);
            } catch (Exception e) {
                keepInterrupt(e);
                throw new ParticipantException(
                        "a participant failed to flush, so the transaction cannot commit", e);
            }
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
            } catch (Exception | AssertionError | LinkageError e) {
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
