package seriatim;

/**
 * The {@linkplain TableOptions#withIdempotencyKey(String) idempotency key} has committed with
 * another request. This request has had no effect, and needs a key of its own.
 */
public final class IdempotencyKeyReusedException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    IdempotencyKeyReusedException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
