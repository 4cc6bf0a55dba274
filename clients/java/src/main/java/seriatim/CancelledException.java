package seriatim;

import java.util.OptionalLong;

/**
 * The calling thread was interrupted; its interrupt flag is still set. An interrupted commit may
 * have succeeded: check {@link #outcome}.
 */
public final class CancelledException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    private final Long pointer;

    CancelledException() {
        super("the call was interrupted or cancelled", null, false, Outcome.NOT_COMMITTED);
        pointer = null;
    }

    CancelledException(long pointer) {
        super(
                "the commit was interrupted or cancelled, and "
                        + UnknownOutcomeException.advice(pointer),
                null,
                false,
                Outcome.UNKNOWN);
        this.pointer = pointer;
    }

    /** Sets the interrupt flag again, which an {@link InterruptedException} has cleared. */
    static CancelledException afterInterrupt() {
        Thread.currentThread().interrupt();
        return new CancelledException();
    }

    /**
     * The transaction's {@link Transaction#id}, for {@link Client#settle}, if the outcome is
     * unknown.
     */
    public OptionalLong id() {
        return pointer == null ? OptionalLong.empty() : OptionalLong.of(pointer);
    }
}
