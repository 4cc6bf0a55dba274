package seriatim;

/** The token is missing or unknown, or its role does not permit the request. */
public final class UnauthorizedException extends ServerException {
    private static final long serialVersionUID = 1L;

    UnauthorizedException(boolean closes, String text) {
        super(UNAUTHORIZED, closes, text);
    }
}
