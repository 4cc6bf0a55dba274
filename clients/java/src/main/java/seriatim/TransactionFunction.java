package seriatim;

/**
 * The work of a transaction. It may run several times.
 *
 * @param <T> its result
 * @param <E> the checked exception that it throws, if any
 */
@FunctionalInterface
public interface TransactionFunction<T, E extends Exception> {
    /** Reads and writes under the transaction, and declares the keys. */
    T apply(Transaction tx) throws E;
}
