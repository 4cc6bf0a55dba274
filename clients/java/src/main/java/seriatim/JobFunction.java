package seriatim;

/**
 * The work of {@link Tables#work} for one job. It runs outside any transaction, and may run several
 * times for the same job.
 *
 * @param <T> its result, which the worker passes to the {@link SaveFunction}
 */
@FunctionalInterface
public interface JobFunction<T> {
    /** Performs a job. If it throws, the job runs again after a pause. */
    T perform(Job job) throws Exception;
}
