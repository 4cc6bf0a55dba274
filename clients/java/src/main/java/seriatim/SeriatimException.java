package seriatim;

/** The base class of this client's errors. Later versions may add subclasses. */
public abstract class SeriatimException extends RuntimeException implements Cloneable {
    private static final long serialVersionUID = 1L;

    private final boolean retryable;
    private final Outcome outcome;

    SeriatimException(String message, Throwable cause, boolean retryable, Outcome outcome) {
        super(message, cause);
        this.retryable = retryable;
        this.outcome = outcome;
    }

    /** Whether running the whole transaction again may help. */
    public final boolean retryable() {
        return retryable;
    }

    /** The result of the commit or record that failed with this error. */
    public final Outcome outcome() {
        return outcome;
    }

    /**
     * A copy with the current stack. Errors arise on the I/O thread, and one can concern many
     * callers.
     */
    final SeriatimException here() {
        try {
            SeriatimException copy = (SeriatimException) super.clone();
            copy.fillInStackTrace();
            return copy;
        } catch (CloneNotSupportedException e) {
            throw new AssertionError(e);
        }
    }
}
