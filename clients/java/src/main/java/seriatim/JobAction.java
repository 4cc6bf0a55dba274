package seriatim;

/** As a {@link JobFunction}, for a worker that has no result to save. */
@FunctionalInterface
public interface JobAction {
    /** Performs a job. If it throws, the job runs again after a pause. */
    void perform(Job job) throws Exception;
}
