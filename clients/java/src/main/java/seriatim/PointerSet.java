package seriatim;

import java.util.Arrays;

/**
 * An immutable set of pointers: a binary Patricia trie of chunks, each a bitmap of 256 pointers. A
 * changed set shares all but the paths to the changed chunks, so a delta costs its own size and not
 * the set's.
 */
final class PointerSet {
    static final PointerSet EMPTY = new PointerSet(null, 0);
    static final long GOLDEN = 0x9E3779B97F4A7C15L;

    private static final long[] NO_BITS = new long[4];

    /**
     * A leaf has {@code bits}. A branch tests {@code bit}, and its chunks agree with {@code chunk}
     * above that bit.
     */
    private static final class Node {
        private final long chunk;
        private final long bit;
        private final Node zero;
        private final Node one;
        private final long[] bits;

        private Node(long chunk, long bit, Node zero, Node one, long[] bits) {
            this.chunk = chunk;
            this.bit = bit;
            this.zero = zero;
            this.one = one;
            this.bits = bits;
        }
    }

    private final Node root;
    private final long digest;

    private PointerSet(Node root, long digest) {
        this.root = root;
        this.digest = digest;
    }

    long digest() {
        return digest;
    }

    boolean contains(long pointer) {
        return (find(root, pointer >>> 8)[(int) (pointer >>> 6) & 3] >>> pointer & 1) != 0;
    }

    /** This set with the chunks of a delta. The first is numbered relative to {@code near}. */
    PointerSet changed(Decoder in, long near) {
        Node changed = root;
        long sum = digest;
        long chunk = -1;
        for (long header = in.varint(); header != 0; header = in.varint()) {
            long distance = header >>> 2;
            chunk = chunk < 0 ? near + Decoder.unzigzag(distance - 1) : chunk + distance;
            if (distance == 0 || chunk >>> 56 != 0) {
                throw Decoder.malformed("a chunk that is repeated or out of range");
            }
            long[] bits = readBits(in, (int) header & 3);
            long[] old = find(changed, chunk);
            for (int word = 0; word < 4; word++) {
                long flipped = bits[word] ^ old[word];
                while (flipped != 0) {
                    sum ^= mix(chunk << 8 | word << 6 | Long.numberOfTrailingZeros(flipped));
                    flipped &= flipped - 1;
                }
            }
            changed =
                    put(
                            changed,
                            chunk,
                            Arrays.equals(bits, NO_BITS)
                                    ? null
                                    : new Node(chunk, 0, null, null, bits));
        }
        return changed == root ? this : new PointerSet(changed, sum);
    }

    static void skip(Decoder in) {
        for (long header = in.varint(); header != 0; header = in.varint()) {
            readBits(in, (int) header & 3);
        }
    }

    private static long[] readBits(Decoder in, int form) {
        long[] bits = new long[4];
        if (form == 1) {
            int index = in.u8();
            bits[index >> 6] = 1L << index;
        } else if (form == 2) {
            long present = in.u32();
            for (int index = 0; index < 32; index++) {
                if ((present >>> index & 1) != 0) {
                    bits[index >> 3] |= (long) in.u8() << 8 * (index & 7);
                }
            }
        } else if (form == 3) {
            for (int word = 0; word < 4; word++) {
                bits[word] = in.u64();
            }
        }
        return bits;
    }

    private static long[] find(Node root, long chunk) {
        Node node = root;
        while (node != null && node.bits == null) {
            node = (chunk & node.bit) == 0 ? node.zero : node.one;
        }
        return node != null && node.chunk == chunk ? node.bits : NO_BITS;
    }

    /** Replaces the chunk's leaf. Null removes it. */
    private static Node put(Node node, long chunk, Node leaf) {
        if (node == null || node.bits != null && node.chunk == chunk) {
            return leaf;
        }
        long differs = Long.highestOneBit(node.chunk ^ chunk);
        if (differs > node.bit) {
            return (chunk & differs) == 0
                    ? branch(differs, leaf, node)
                    : branch(differs, node, leaf);
        }
        return (chunk & node.bit) == 0
                ? branch(node.bit, put(node.zero, chunk, leaf), node.one)
                : branch(node.bit, node.zero, put(node.one, chunk, leaf));
    }

    private static Node branch(long bit, Node zero, Node one) {
        if (zero == null || one == null) {
            return zero == null ? one : zero;
        }
        return new Node(zero.chunk, bit, zero, one, null);
    }

    private static long mix(long pointer) {
        long x = pointer + GOLDEN;
        x = (x ^ x >>> 30) * 0xBF58476D1CE4E5B9L;
        x = (x ^ x >>> 27) * 0x94D049BB133111EBL;
        return x ^ x >>> 31;
    }
}
