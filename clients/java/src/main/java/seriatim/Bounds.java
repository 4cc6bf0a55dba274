package seriatim;

/**
 * The totals that an {@linkplain TableTransaction#add(String, String, long, Bounds) add} may leave
 * in its counter.
 *
 * @param floor the lowest total
 * @param ceiling the highest total
 */
public record Bounds(long floor, long ceiling) {
    static final Bounds NONE = new Bounds(Long.MIN_VALUE, Long.MAX_VALUE);

    /** Refuses a floor above the ceiling. */
    public Bounds {
        Arguments.require(floor <= ceiling, "the floor is above the ceiling: swap the two");
    }

    /** No total below this one. */
    public static Bounds atLeast(long floor) {
        return new Bounds(floor, Long.MAX_VALUE);
    }

    /** No total above this one. */
    public static Bounds atMost(long ceiling) {
        return new Bounds(Long.MIN_VALUE, ceiling);
    }

    byte[] encoded() {
        return new Encoder(2 * Long.BYTES).u64(floor).u64(ceiling).toArray();
    }
}
