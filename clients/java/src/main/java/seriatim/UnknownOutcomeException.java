package seriatim;

/** A commit stayed in doubt until the deadline. Settle the transaction before you run it again. */
public final class UnknownOutcomeException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    private final long pointer;

    UnknownOutcomeException(long pointer, Throwable cause) {
        super(advice(pointer), cause, false, Outcome.UNKNOWN);
        this.pointer = pointer;
    }

    static String advice(long pointer) {
        return "it is not known whether transaction "
                + Long.toUnsignedString(pointer)
                + " committed: call settle";
    }

    /**
     * The transaction's {@link Transaction#id}, for {@link Client#settle} or {@link Tables#settle}.
     */
    public long id() {
        return pointer;
    }
}
