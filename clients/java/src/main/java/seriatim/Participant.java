package seriatim;

/**
 * A store that takes part in a transaction. See {@link Transaction#enlist}.
 *
 * <p>The methods may block. They run on the caller's thread, or for an asynchronous call on the
 * client's executor.
 */
@FunctionalInterface
public interface Participant {
    /**
     * The name under which the client registers the store, or null. See {@link Transaction#enlist}.
     */
    default String storeName() {
        return null;
    }

    /**
     * Makes buffered writes durable, before each checkpoint and before the commit or record. It may
     * still declare keys. It never begins after the deadline. If it throws, the transaction becomes
     * invalid, because the writes may still arrive.
     */
    default void flush(Transaction tx) throws Exception {}

    /**
     * Durably removes all writes of the transaction. It is called at most once, and only if the
     * transaction is known not to commit. If it throws, the transaction becomes invalid, which
     * keeps the writes invisible.
     */
    void rollback(Transaction tx) throws Exception;

    /**
     * Follows a successful commit, but not a record. An exception is logged, and does not affect
     * the transaction.
     */
    default void committed(Transaction tx) throws Exception {}
}
