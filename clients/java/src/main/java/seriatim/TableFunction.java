package seriatim;

/**
 * The work of a transaction on tables. It may run several times.
 *
 * @param <T> its result
 * @param <E> the checked exception that it throws, if any
 */
@FunctionalInterface
public interface TableFunction<T, E extends Exception> {
    /** Reads and writes. The transaction commits when this returns. */
    T apply(TableTransaction tx) throws E;
}
