package seriatim;

/** The bounds up to which a store may clean. */
public final class CleanBound {
    private final long clean;
    private final long visibility;

    CleanBound(long clean, long visibility) {
        this.clean = clean;
        this.visibility = visibility;
    }

    /**
     * Versions of invalid transactions up to this pointer can be removed: no more of their writes
     * will arrive.
     */
    public long clean() {
        return clean;
    }

    /** Of a key's versions up to this pointer, readers need only the newest that is not invalid. */
    public long visibility() {
        return visibility;
    }

    @Override
    public String toString() {
        return "CleanBound[clean="
                + Long.toUnsignedString(clean)
                + ", visibility="
                + Long.toUnsignedString(visibility)
                + "]";
    }
}
