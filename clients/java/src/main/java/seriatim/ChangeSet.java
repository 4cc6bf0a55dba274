package seriatim;

import java.io.Serializable;
import java.util.Collections;
import java.util.EnumMap;
import java.util.LinkedHashMap;
import java.util.Map;

/**
 * The keys that a transaction has declared, by change ID. A key is a String or a byte array, as it
 * was given.
 */
final class ChangeSet {
    /** How a key was declared. */
    enum Kind {
        WRITE,
        READ,
        MARK,
        ADD,
        CHECK_ADDS
    }

    private final Map<Kind, Map<Long, Serializable>> declared = new EnumMap<>(Kind.class);

    static long id(String key) {
        return Xxh3.hash(Arguments.utf8("the key", key));
    }

    /** The change ID that stands for the adds to a counter. */
    static long addsId(long counter) {
        return Xxh3.hash(new Encoder(9).u64(counter).u8('+').toArray());
    }

    void declare(Kind kind, long id, Serializable key) {
        declared.computeIfAbsent(kind, _ -> new LinkedHashMap<>()).put(id, key);
    }

    private Map<Long, Serializable> get(Kind kind) {
        return declared.getOrDefault(kind, Collections.emptyMap());
    }

    Map<Long, Serializable> writes() {
        return get(Kind.WRITE);
    }

    /** The declared reads, with those that stand for adds. */
    Map<Long, Serializable> reads() {
        if (get(Kind.ADD).isEmpty() && get(Kind.CHECK_ADDS).isEmpty()) {
            return get(Kind.READ);
        }
        Map<Long, Serializable> reads = new LinkedHashMap<>(get(Kind.ADD));
        reads.putAll(get(Kind.READ));
        get(Kind.ADD)
                .forEach((counter, key) -> {
                    if (get(Kind.READ).containsKey(counter) || writes().containsKey(counter)) {
                        reads.put(addsId(counter), key);
                    }
                });
        get(Kind.CHECK_ADDS).forEach((counter, key) -> reads.put(addsId(counter), key));
        return reads;
    }

    /** The declared marks, with those that stand for adds. */
    Map<Long, Serializable> marks() {
        if (get(Kind.ADD).isEmpty()) {
            return get(Kind.MARK);
        }
        Map<Long, Serializable> marks = new LinkedHashMap<>(get(Kind.MARK));
        get(Kind.ADD).forEach((counter, key) -> marks.put(addsId(counter), key));
        return marks;
    }

    /**
     * Whether two such transactions conflict over this change ID. Plain adds must not wait for each
     * other.
     */
    boolean contendsFor(long id) {
        return writes().containsKey(id) || marks().containsKey(id) && reads().containsKey(id);
    }

    /**
     * Whether it reads this change ID or its adds, and two such transactions conflict over neither.
     */
    boolean onlyReads(long id) {
        Map<Long, Serializable> reads = reads();
        boolean isRead = reads.containsKey(id) || reads.containsKey(addsId(id));
        return isRead && !contendsFor(id) && !contendsFor(addsId(id));
    }
}
