package seriatim;

/**
 * The function of {@code run} failed with an error that would give a wrong outcome: it had already
 * committed, or the error concerns another transaction. That error is the cause, and {@link
 * #outcome} is that of the function's own transaction.
 */
public final class FunctionException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    FunctionException(Outcome outcome, SeriatimException cause) {
        super(
                (outcome == Outcome.COMMITTED
                                ? "the transaction committed, and then its function failed: "
                                : "the transaction did not commit, as another one failed in its"
                                        + " function: ")
                        + cause.getMessage(),
                cause,
                false,
                outcome);
    }
}
