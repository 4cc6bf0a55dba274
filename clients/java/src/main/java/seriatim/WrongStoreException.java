package seriatim;

/**
 * The server has another sequencer ID, or is the wrong kind of server. Check the address; if its
 * data directory was replaced, create a new client.
 */
public final class WrongStoreException extends ServerException {
    private static final long serialVersionUID = 1L;

    WrongStoreException(boolean closes, String text) {
        super(WRONG_STORE, closes, text);
    }
}
