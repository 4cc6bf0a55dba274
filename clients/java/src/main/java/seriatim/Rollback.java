package seriatim;

/** Undoes a write. See {@link Transaction#onRollback}. */
@FunctionalInterface
public interface Rollback {
    /** As {@link Participant#rollback}. */
    void run() throws Exception;
}
