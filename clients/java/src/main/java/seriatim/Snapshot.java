package seriatim;

import java.util.function.BooleanSupplier;

/** The versions that one reader may see. It is immutable, and threads may share it. */
public final class Snapshot {
    private final View view;
    private final BooleanSupplier expired;

    Snapshot(View view, BooleanSupplier expired) {
        this.view = view;
        this.expired = expired;
    }

    /**
     * Whether writes with this version are visible.
     *
     * @throws SnapshotTooOldException if it has passed the server's age limit, and no open
     *     transaction holds it
     */
    public boolean isVisible(long version) {
        checkAge();
        return view.isVisible(version);
    }

    /**
     * Whether this version belongs to an invalid transaction. Cleaning a store removes such
     * versions.
     *
     * @throws SnapshotTooOldException as {@link #isVisible} does
     */
    public boolean isInvalid(long version) {
        checkAge();
        return view.isInvalid(version);
    }

    /** No higher version is visible. */
    public long readPointer() {
        return view.readPointer();
    }

    /** The snapshot holds exactly the commits up to this commit number. */
    public long csn() {
        return view.csn();
    }

    private void checkAge() {
        if (expired.getAsBoolean()) {
            throw new SnapshotTooOldException("the snapshot has expired: take a new one");
        }
    }

    @Override
    public String toString() {
        return "Snapshot[csn="
                + Long.toUnsignedString(csn())
                + ", readPointer="
                + Long.toUnsignedString(readPointer())
                + "]";
    }
}
