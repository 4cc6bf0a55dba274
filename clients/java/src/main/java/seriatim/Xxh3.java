package seriatim;

import java.lang.invoke.MethodHandles;
import java.lang.invoke.VarHandle;
import java.nio.ByteOrder;
import java.util.HexFormat;

/** XXH3-64 with seed 0, after the specification of xxHash. */
final class Xxh3 {
    private static final byte[] SECRET =
            HexFormat.of()
                    .parseHex(
                            "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671f"
                                + "cb79e64eccc0e578825ad07dccff7221b8084674f743248ee03590e6813a264c"
                                + "3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8"
                                + "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364"
                                + "eac5ac8334d3ebc3c581a0fffa1363eb170ddd51b7f0da49d316552629d4689e"
                                + "2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e");
    private static final long P32_1 = 0x9E3779B1L;
    private static final long P32_2 = 0x85EBCA77L;
    private static final long P32_3 = 0xC2B2AE3DL;
    private static final long P64_1 = 0x9E3779B185EBCA87L;
    private static final long P64_2 = 0xC2B2AE3D27D4EB4FL;
    private static final long P64_3 = 0x165667B19E3779F9L;
    private static final long P64_4 = 0x85EBCA77C2B2AE63L;
    private static final long P64_5 = 0x27D4EB2F165667C5L;
    private static final int STRIPE = 64;
    private static final int STRIPES_IN_A_BLOCK = 16;
    private static final VarHandle LONGS =
            MethodHandles.byteArrayViewVarHandle(long[].class, ByteOrder.LITTLE_ENDIAN);
    private static final VarHandle INTS =
            MethodHandles.byteArrayViewVarHandle(int[].class, ByteOrder.LITTLE_ENDIAN);

    private Xxh3() {}

    static long hash(byte[] data) {
        if (data.length <= 16) {
            return upTo16(data);
        }
        if (data.length <= 128) {
            return upTo128(data);
        }
        return data.length <= 240 ? upTo240(data) : striped(data);
    }

    private static long upTo16(byte[] data) {
        int size = data.length;
        if (size > 8) {
            long low = u64(data, 0) ^ u64(SECRET, 24) ^ u64(SECRET, 32);
            long high = u64(data, size - 8) ^ u64(SECRET, 40) ^ u64(SECRET, 48);
            return avalanche(size + Long.reverseBytes(low) + high + fold(low, high));
        }
        if (size > 3) {
            long h =
                    (u32(data, size - 4) + (u32(data, 0) << 32)) ^ u64(SECRET, 8) ^ u64(SECRET, 16);
            h ^= Long.rotateLeft(h, 49) ^ Long.rotateLeft(h, 24);
            h *= 0x9FB21C651E98DF25L;
            h ^= (h >>> 35) + size;
            h *= 0x9FB21C651E98DF25L;
            return h ^ h >>> 28;
        }
        if (size > 0) {
            long h =
                    (data[0] & 255L) << 16
                            | (data[size >> 1] & 255L) << 24
                            | data[size - 1] & 255L
                            | size << 8;
            return avalanche64(h ^ u32(SECRET, 0) ^ u32(SECRET, 4));
        }
        return avalanche64(u64(SECRET, 56) ^ u64(SECRET, 64));
    }

    private static long upTo128(byte[] data) {
        long h = data.length * P64_1;
        for (int step = 0; step <= (data.length - 1) / 32; step++) {
            h +=
                    mix(data, 16 * step, 32 * step)
                            + mix(data, data.length - 16 * (step + 1), 32 * step + 16);
        }
        return avalanche(h);
    }

    private static long upTo240(byte[] data) {
        long h = data.length * P64_1;
        for (int at = 0; at < 128; at += 16) {
            h += mix(data, at, at);
        }
        h = avalanche(h);
        for (int at = 128; at + 16 <= data.length; at += 16) {
            h += mix(data, at, at - 128 + 3);
        }
        return avalanche(h + mix(data, data.length - 16, 136 - 17));
    }

    private static long striped(byte[] data) {
        long[] lanes = {P32_3, P64_1, P64_2, P64_3, P64_4, P32_2, P64_5, P32_1};
        for (int stripe = 0; stripe < (data.length - 1) / STRIPE; stripe++) {
            accumulate(lanes, data, STRIPE * stripe, 8 * (stripe % STRIPES_IN_A_BLOCK));
            if ((stripe + 1) % STRIPES_IN_A_BLOCK == 0) {
                for (int lane = 0; lane < 8; lane++) {
                    long key = u64(SECRET, SECRET.length - STRIPE + 8 * lane);
                    lanes[lane] = (lanes[lane] ^ lanes[lane] >>> 47 ^ key) * P32_1;
                }
            }
        }
        accumulate(lanes, data, data.length - STRIPE, SECRET.length - STRIPE - 7);
        long h = data.length * P64_1;
        for (int lane = 0; lane < 8; lane += 2) {
            h +=
                    fold(
                            lanes[lane] ^ u64(SECRET, 11 + 8 * lane),
                            lanes[lane + 1] ^ u64(SECRET, 19 + 8 * lane));
        }
        return avalanche(h);
    }

    private static void accumulate(long[] lanes, byte[] data, int at, int secretAt) {
        for (int lane = 0; lane < 8; lane++) {
            long value = u64(data, at + 8 * lane);
            long keyed = value ^ u64(SECRET, secretAt + 8 * lane);
            lanes[lane ^ 1] += value;
            lanes[lane] += (keyed & 0xFFFFFFFFL) * (keyed >>> 32);
        }
    }

    private static long mix(byte[] data, int at, int secretAt) {
        return fold(
                u64(data, at) ^ u64(SECRET, secretAt),
                u64(data, at + 8) ^ u64(SECRET, secretAt + 8));
    }

    /** The two halves of the unsigned 128-bit product, combined. */
    private static long fold(long a, long b) {
        return a * b ^ Math.unsignedMultiplyHigh(a, b);
    }

    private static long avalanche(long value) {
        long h = (value ^ value >>> 37) * 0x165667919E3779F9L;
        return h ^ h >>> 32;
    }

    private static long avalanche64(long value) {
        long h = (value ^ value >>> 33) * P64_2;
        h = (h ^ h >>> 29) * P64_3;
        return h ^ h >>> 32;
    }

    private static long u64(byte[] data, int at) {
        return (long) LONGS.get(data, at);
    }

    private static long u32(byte[] data, int at) {
        return Integer.toUnsignedLong((int) INTS.get(data, at));
    }
}
