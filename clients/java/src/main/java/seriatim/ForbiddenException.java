package seriatim;

/**
 * The client's token lacks a right for a table, a topic or a consumer. The message says how to
 * grant it.
 */
public final class ForbiddenException extends SeriatimException {
    private static final long serialVersionUID = 1L;

    ForbiddenException(String message) {
        super(message, null, false, Outcome.NOT_COMMITTED);
    }
}
