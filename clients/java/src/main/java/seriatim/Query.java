package seriatim;

import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;

/**
 * The parts of one query while its requests are under way: see "Query" in formats/wire/TABLES.md. A
 * reply may leave parts unfinished, and the next request then asks for the rest.
 */
final class Query {
    static final int VALUES = 0;
    static final int COUNTERS = 1;
    static final int ENTRIES = 2;
    static final int KEYS = 3;
    static final int SIZE = 4;
    static final int DELETE = 5;

    private static final int PARTS_MAX = 256;

    private final List<Part> unfinished;

    /** The number of parts in the latest request. */
    private int asked;

    /** The latest request starts with a limit mark. */
    private boolean marked;

    /** The latest request has all that is unfinished. */
    private boolean askedForAll;

    /** What one request has room for. */
    private static final class Room {
        private long bytes;
        private int keys = HostedTransaction.ITEMS_MAX;
    }

    /** One part, with the results that it has so far. */
    abstract static class Part {
        abstract boolean isFinished();

        /** Asks for some of the rest, and returns whether that is all of the rest. */
        abstract boolean encode(Encoder out, Room room);

        /** Reads a result, and returns whether the part has made progress. */
        abstract boolean read(Decoder in);
    }

    /** The values or the counters of some keys. */
    static final class Lookup<T> extends Part {
        private final int kind;
        private final byte[] table;
        private final List<byte[]> keys;
        private final Function<Decoder, T> item;
        private final List<T> found = new ArrayList<>();
        private int askedKeys;

        Lookup(int kind, byte[] table, List<byte[]> keys, Function<Decoder, T> item) {
            this.kind = kind;
            this.table = table;
            this.keys = keys;
            this.item = item;
        }

        List<T> found() {
            return found;
        }

        @Override
        boolean isFinished() {
            return found.size() == keys.size();
        }

        @Override
        boolean encode(Encoder out, Room room) {
            List<byte[]> next =
                    HostedTransaction.nextKeys(keys, found.size(), room.keys, room.bytes);
            askedKeys = next.size();
            room.keys -= askedKeys;
            out.u8(kind).sized(table).varint(askedKeys);
            next.forEach(out::sized);
            return found.size() + askedKeys == keys.size();
        }

        @Override
        boolean read(Decoder in) {
            List<T> answers = in.counted(item);
            if (answers.size() > askedKeys) {
                throw Decoder.malformed(answers.size() + " values for " + askedKeys + " keys");
            }
            return found.addAll(answers);
        }
    }

    /** The entries or the keys of a range, their number, or their deletion. */
    static final class Selection extends Part {
        private final int kind;
        private final Range range;
        private final boolean page;
        private final List<TableEntry> entries = new ArrayList<>();
        private String cursor;
        private long count;
        private boolean exhausted;

        Selection(int kind, Range range) {
            this(kind, range, false, "");
        }

        private Selection(int kind, Range range, boolean page, String cursor) {
            this.kind = kind;
            this.range = range;
            this.page = page;
            this.cursor = cursor;
            range.requireBoundsWithPrefix();
        }

        static Selection page(Range range, String cursor) {
            return new Selection(ENTRIES, range, true, cursor);
        }

        List<TableEntry> entries() {
            return entries;
        }

        long count() {
            return count;
        }

        String cursor() {
            return cursor;
        }

        @Override
        boolean isFinished() {
            return exhausted || count >= range.mostKeys();
        }

        @Override
        boolean encode(Encoder out, Room room) {
            long limit = range.mostKeys();
            long most = limit == Range.UNLIMITED ? limit : limit - count;
            range.encodeSelection(out.u8(kind), null, most, cursor);
            return true;
        }

        @Override
        boolean read(Decoder in) {
            String before = cursor;
            cursor = in.text();
            exhausted = cursor.isEmpty();
            if (kind == SIZE || kind == DELETE) {
                count += in.varint();
            } else {
                entries.addAll(in.counted(entry -> readEntry(kind, entry)));
                count = entries.size();
            }
            return exhausted || !cursor.equals(before);
        }
    }

    Query(List<? extends Part> parts) {
        unfinished = new ArrayList<>(parts);
        unfinished.removeIf(Part::isFinished);
    }

    static TableEntry readEntry(int kind, Decoder in) {
        return new TableEntry(in.sized(), kind == ENTRIES ? in.sized() : null);
    }

    static void readLimitMark(Decoder in) {
        if (in.varint() != 0) {
            throw Decoder.malformed("values for no keys");
        }
    }

    /**
     * A range with a limit, if the next request needs a limit mark, or else null. Only a page has
     * to know whether further keys follow.
     */
    private Range rangeToMark() {
        Range limited = null;
        for (Part part : unfinished.subList(0, Math.min(unfinished.size(), PARTS_MAX))) {
            if (part instanceof Selection selection) {
                if (selection.page) {
                    return null;
                }
                if (limited == null && selection.range.mostKeys() != Range.UNLIMITED) {
                    limited = selection.range;
                }
            }
        }
        return limited;
    }

    boolean isFinished() {
        return unfinished.isEmpty();
    }

    boolean askedForAll() {
        return askedForAll;
    }

    /** The action of the next request. Its last part may take it slightly beyond this size. */
    Encoder nextAction(long bytes) {
        Encoder parts = new Encoder();
        Room room = new Room();
        room.bytes = bytes;
        boolean whole = true;
        Range limited = rangeToMark();
        marked = limited != null;
        if (marked) {
            limited.encodeLimitMark(parts);
        }
        int marks = marked ? 1 : 0;
        asked = 0;
        while (whole && asked < Math.min(unfinished.size(), PARTS_MAX - marks) && room.bytes > 0) {
            Part part = unfinished.get(asked);
            if (part instanceof Lookup && room.keys == 0) {
                break;
            }
            whole = part.encode(parts, room);
            room.bytes = bytes - parts.size();
            asked++;
        }
        askedForAll = whole && asked == unfinished.size();
        return new Encoder().u8(StepCall.QUERY).varint(marks + asked).append(parts);
    }

    Void read(Decoder in) {
        List<Part> parts = unfinished.subList(0, asked);
        if (marked) {
            readLimitMark(in);
        }
        boolean progress = false;
        for (int index = 0; index < asked && in.remaining() > 0; index++) {
            progress |= parts.get(index).read(in);
        }
        if (!progress) {
            throw Decoder.malformed("a result that does not advance the query");
        }
        parts.removeIf(Part::isFinished);
        return null;
    }
}
