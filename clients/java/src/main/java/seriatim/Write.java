package seriatim;

import java.util.function.Supplier;

/** The writes of a transaction on tables: see formats/wire/TABLES.md. */
final class Write {
    static final int PUT = 0;
    static final int DELETE = 1;
    static final int ADD = 2;
    static final int SET = 3;
    static final int EMIT = 4;

    /** This write and those up to {@link #ENQUEUE} need an extended request. */
    static final int PUT_EXPIRING = 5;

    /** Never sent, but it identifies an enqueue for an idempotency key. */
    static final int ENQUEUE_WITHOUT_ID = 6;

    static final int ENQUEUE = 7;
    static final int INSERT = 8;
    static final int EXPECT = 9;
    static final int ADD_WITHIN = 10;

    /** It needs an extended request too. */
    static final int CLAIM = 11;

    static final int ADD_AND_GET = 12;
    static final int APPEND = 13;

    /** What an expect asks of its key. */
    static final long ABSENT = 0;

    static final long PRESENT = 1;
    static final long VALUE = 2;

    private Write() {}

    static boolean isExtended(int kind) {
        return kind >= PUT_EXPIRING && kind <= ENQUEUE;
    }

    /** The most bytes that {@link #encode} gives. */
    static long sizeMax(int kind, byte[] table, byte[] key, byte[] value) {
        return (isExtended(kind) ? 24L : 16L)
                + table.length
                + (key == null ? 0 : key.length)
                + (value == null ? 0 : value.length);
    }

    /** The encoding of a single write, which only a call with an idempotency key asks for. */
    static Supplier<Encoder> single(int kind, String table, byte[] key, byte[] value, Long number) {
        return () -> encode(kind, Arguments.table(table), Arguments.key(key), value, number);
    }

    /**
     * An emit has no key, and an enqueue has the ID of its job. The number is that of a counter, or
     * in milliseconds a value's time to live or a job's delay, or what an expect asks. The value of
     * an add within bounds is those bounds, encoded.
     */
    static Encoder encode(int kind, byte[] table, byte[] key, byte[] value, Long number) {
        Encoder write = new Encoder(Math.toIntExact(sizeMax(kind, table, key, value)));
        write.u8(kind).sized(table);
        if (key != null) {
            write.sized(key);
        }
        if (kind == ADD_WITHIN || kind == ADD_AND_GET) {
            return write.u64(number).bytes(value);
        } else if (kind == EXPECT) {
            write.u8(number.intValue());
            return value == null ? write : write.sized(value);
        }
        if (value != null) {
            write.sized(value);
        }
        if (isExtended(kind)) {
            write.varint(number);
        } else if (number != null) {
            write.u64(number);
        }
        return write;
    }
}
