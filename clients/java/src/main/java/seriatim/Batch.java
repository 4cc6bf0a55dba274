package seriatim;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;

/** An atomic batch that is not fully applied. */
public final class Batch {
    static final int PARTS_MAX = 64;

    /** The writes of a batch for one store. */
    public static final class Part {
        private final int index;
        private final String store;
        private final byte[] writes;

        Part(int index, String store, byte[] writes) {
            this.index = index;
            this.store = store;
            this.writes = writes;
        }

        /** Its place in the batch, from 0. */
        public int index() {
            return index;
        }

        /** The store's name. */
        public String store() {
            return store;
        }

        /** A copy of the writes, as they were recorded. */
        public byte[] writes() {
            return writes.clone();
        }

        void encode(Encoder out) {
            out.text(store).varint(writes.length).bytes(writes);
        }

        @Override
        public String toString() {
            return store + " (" + writes.length + " bytes)";
        }
    }

    private final long pointer;
    private final long version;
    private final List<Part> parts;

    Batch(long pointer, long version, List<Part> parts) {
        this.pointer = pointer;
        this.version = version;
        this.parts = List.copyOf(parts);
    }

    static List<Part> partsOf(Map<String, byte[]> writes) {
        List<Part> parts = new ArrayList<>();
        writes.forEach((store, bytes) ->
                parts.add(new Part(parts.size(), Arguments.storeName(store), bytes.clone())));
        return parts;
    }

    static List<Batch> readAll(Decoder in, PartialLeases partial) {
        List<Batch> batches = new ArrayList<>();
        while (in.remaining() > 0) {
            batches.add(read(in, partial));
        }
        return Collections.unmodifiableList(batches);
    }

    private static Batch read(Decoder in, PartialLeases partial) {
        long pointer = in.u64();
        long version = in.u64();
        in.varint(); // time recorded
        in.varint(); // failed attempts
        long applied = in.u64();
        in.flag(); // quarantined
        int count = in.u8();
        if (count > PARTS_MAX) {
            throw Decoder.malformed("a batch of " + count + " parts");
        }
        List<Part> parts = new ArrayList<>();
        for (int index = 0; index < count; index++) {
            String store = in.text();
            long length = in.varint();
            if (in.flag()) {
                parts.add(new Part(index, store, in.bytes(length)));
            } else if ((applied >>> index & 1) == 0) {
                partial.add(pointer);
            }
        }
        return new Batch(pointer, version, parts);
    }

    /** The {@link Transaction#id} of its transaction, by which the batch is reported. */
    public long id() {
        return pointer;
    }

    /** The version to give the writes. */
    public long version() {
        return version;
    }

    /**
     * The parts to apply. Those of a leased batch are the unapplied ones for the requested stores.
     */
    public List<Part> parts() {
        return parts;
    }

    @Override
    public String toString() {
        return "Batch[" + Long.toUnsignedString(pointer) + ", " + parts + "]";
    }
}
