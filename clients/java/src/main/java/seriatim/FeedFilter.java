package seriatim;

import java.util.ArrayList;
import java.util.List;

/**
 * The part of the feed that a follower or a consumer gets. The server leaves out the rest.
 * Immutable: each {@code with} method returns a changed copy, and the tables, prefixes and topics
 * add up.
 *
 * <pre>{@code
 * FeedFilter.defaults().withTables("articles").withTopics("order placed")
 * }</pre>
 */
public final class FeedFilter {
    private static final FeedFilter DEFAULTS = new FeedFilter(List.of(), false);
    private static final int PREFIX = 0;
    private static final int TUPLE_PREFIX = 1;
    private static final int TOPIC = 2;
    private static final int SELECTORS_MAX = 256;
    private static final int WANTS_DROPS = 1;

    private final List<byte[]> selectors;
    private final boolean drops;

    private FeedFilter(List<byte[]> selectors, boolean drops) {
        this.selectors = selectors;
        this.drops = drops;
    }

    /** Selects everything, until a table, a prefix or a topic is named. */
    public static FeedFilter defaults() {
        return DEFAULTS;
    }

    /** Selects all changes of these tables. */
    public FeedFilter withTables(String... tables) {
        Arguments.require(
                tables.length > 0, "the list of tables is empty: name a table, or leave it out");
        FeedFilter filter = this;
        for (String table : tables) {
            filter = filter.withPrefix(table, "");
        }
        return filter;
    }

    /** Selects the changes of a table's keys that have this prefix. */
    public FeedFilter withPrefix(String table, String prefix) {
        return withPrefix(table, Arguments.key(prefix));
    }

    /** As {@link #withPrefix(String, String)}. */
    public FeedFilter withPrefix(String table, byte[] prefix) {
        return with(selector(PREFIX, table).sized(Arguments.key(prefix)));
    }

    /** Selects the changes of this tuple, and of the longer tuples that start with its elements. */
    public FeedFilter withPrefix(String table, Tuple prefix) {
        return with(selector(TUPLE_PREFIX, table).sized(Arguments.key(prefix)));
    }

    /** Selects the messages of these topics. */
    public FeedFilter withTopics(String... topics) {
        Arguments.require(
                topics.length > 0, "the list of topics is empty: name a topic, or leave it out");
        FeedFilter filter = this;
        for (String topic : topics) {
            filter = filter.with(selector(TOPIC, topic));
        }
        return filter;
    }

    /**
     * Says that the reader handles {@link Commit#cleared}. Otherwise it fails with a {@link
     * FeedException} when a selected table is emptied or dropped, as it would keep rows that are
     * gone.
     */
    public FeedFilter withDrops(boolean drops) {
        return new FeedFilter(selectors, drops);
    }

    private static Encoder selector(int kind, String name) {
        return new Encoder().u8(kind).sized(Arguments.table(name));
    }

    private FeedFilter with(Encoder selector) {
        Arguments.require(
                selectors.size() < SELECTORS_MAX,
                "a filter may have at most 256 tables, prefixes and topics: use shorter prefixes");
        List<byte[]> all = new ArrayList<>(selectors);
        all.add(selector.toArray());
        return new FeedFilter(all, drops);
    }

    /** The plain request where that is enough, because every server has it. */
    Op op() {
        return selectors.isEmpty() && !drops ? Op.FOLLOW : Op.FOLLOW_EXTENDED;
    }

    /** Writes the flags and the selectors of an extended request. */
    Encoder encode(Encoder out, int consumerFlags) {
        out.u8((drops ? WANTS_DROPS : 0) | consumerFlags).varint(selectors.size());
        selectors.forEach(out::bytes);
        return out;
    }
}
