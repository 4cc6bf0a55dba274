package seriatim;

/**
 * A number that its transaction gets at the commit. Return it from the function of {@link
 * Tables#run(TableFunction)}, and read it afterwards.
 */
public final class PendingNumber {
    private volatile Long value;

    PendingNumber() {}

    void set(long number) {
        value = number;
    }

    /**
     * The number.
     *
     * @throws IllegalStateException unless the attempt that has asked for it has committed
     */
    public long get() {
        Long number = value;
        if (number == null) {
            throw new IllegalStateException(
                    "the number exists only after the commit: return it from the function, and read"
                            + " it after the run");
        }
        return number;
    }

    /**
     * The number in decimal.
     *
     * @throws IllegalStateException as {@link #get}, so that no function stores a placeholder
     */
    @Override
    public String toString() {
        return Long.toString(get());
    }
}
