package seriatim;

/**
 * Stores the result of a job for {@link Tables#work}. It may run several times for the same job,
 * and its writes take effect at most once.
 *
 * @param <T> the result of the {@link JobFunction}
 */
@FunctionalInterface
public interface SaveFunction<T> {
    /** Writes a job's result into the transaction that also removes the job from its queue. */
    void save(TableTransaction tx, T result) throws Exception;
}
