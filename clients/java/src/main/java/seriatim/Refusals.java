package seriatim;

import java.io.Serializable;
import java.util.List;
import java.util.function.Function;

/** Turns the refusals in reply bodies into errors. */
final class Refusals {
    private static final List<String> RESOURCES =
            List.of(
                    "pointer window",
                    "open transactions",
                    "event ring",
                    "invalid transactions",
                    "disk space for the log",
                    "fences",
                    "images",
                    "pending batches");

    private Refusals() {}

    private static UnavailableException overloaded(int resource) {
        String name =
                resource >= 1 && resource <= RESOURCES.size()
                        ? RESOURCES.get(resource - 1)
                        : "resource " + resource;
        return new UnavailableException(
                "the server is overloaded (" + name + "): retry later", null);
    }

    static boolean isOverload(SeriatimException refusal) {
        return refusal instanceof UnavailableException;
    }

    /** Why a begin or timestamps were refused, or null if the rest of the reply follows. */
    static SeriatimException ofBegin(Decoder in) {
        int tag = in.u8();
        return switch (tag) {
            case 0 -> null;
            case 1 ->
                    new BeginRefusedException(
                            "only a long transaction may have a lifetime of zero");
            case 2 ->
                    new BeginRefusedException(
                            "the lifetime of "
                                    + in.number()
                                    + " ms exceeds the limit of "
                                    + in.number()
                                    + " ms");
            case 3 ->
                    new BeginRefusedException(
                            "requested "
                                    + in.number()
                                    + " at once; the range is 1 to "
                                    + in.number());
            case 4 -> overloaded(in.u8());
            default -> throw Decoder.malformed("refusal " + tag);
        };
    }

    /**
     * The outcome of a commit, record or checkpoint with a tag other than 0. {@code keys} finds the
     * key of a change ID.
     */
    static SeriatimException ofOutcome(
            int tag, Decoder in, long pointer, Function<Long, Serializable> keys) {
        if (tag == 5) {
            return new CommitRefusedException(
                    "the change set has "
                            + in.number()
                            + " IDs, and the limit is "
                            + in.number()
                            + ": split the transaction");
        }
        if (tag == 7) {
            return overloaded(in.u8());
        }
        if (tag == 12) {
            return new CommitRefusedException(
                    "the batch has "
                            + in.number()
                            + " bytes for "
                            + in.number()
                            + " stores; the limits are "
                            + in.number()
                            + " bytes and 1 to 64 stores");
        }
        expectPointer(in, pointer);
        switch (tag) {
            case 1 -> {
                long id = in.u64();
                return new ConflictException(id, keys.apply(id), in.varint(), in.u64(), in.text());
            }
            case 2 -> {
                return new TooOldException(
                        "the snapshot of commit "
                                + in.number()
                                + " is too old, as conflicts are known from commit "
                                + in.number()
                                + " on: run the transaction again");
            }
            case 3 -> {
                return new ExpiredException("the transaction outlived its lifetime: run it again");
            }
            case 4 -> {
                return new NotInProgressException(Status.read(in));
            }
            case 6 -> {
                return new CommitRefusedException("a long transaction cannot declare keys");
            }
            case 10 -> {
                return new CommitRefusedException(
                        "the transaction has reached the limit of " + in.number() + " checkpoints");
            }
            case 11 -> {
                long held = in.u64();
                return new HeldException(
                        ConflictException.name(held, keys.apply(held))
                                + " is held by batch "
                                + Long.toUnsignedString(in.u64())
                                + " until that is applied: run the transaction again shortly");
            }
            case 9 -> {
                return checkpointsDiffer(in.varint(), in.varint());
            }
            default -> throw Decoder.malformed("outcome " + tag);
        }
    }

    static CommitRefusedException checkpointsDiffer(long server, long client) {
        return new CommitRefusedException(
                "the server counts "
                        + server
                        + " checkpoints, and this client "
                        + client
                        + ": use the transaction in one process only");
    }

    static void expectPointer(Decoder in, long pointer) {
        if (in.u64() != pointer) {
            throw Decoder.malformed("the outcome of another transaction");
        }
    }

    /** Throws unless a request about a store succeeded. */
    static Void checkStore(Decoder in) {
        int tag = in.u8();
        return switch (tag) {
            case 0 -> null;
            case 1 ->
                    throw new StoreRefusedException(
                            "the store is not registered: register it, clean it, and report again");
            case 2 ->
                    throw new StoreRefusedException(
                            "the bound "
                                    + Long.toUnsignedString(in.u64())
                                    + " is above the highest issued, "
                                    + Long.toUnsignedString(in.u64())
                                    + ": call cleanBound and clean again");
            case 3 ->
                    throw new StoreRefusedException(
                            in.number() + " stores are registered already: remove one");
            default -> throw Decoder.malformed("store result " + tag);
        };
    }
}
