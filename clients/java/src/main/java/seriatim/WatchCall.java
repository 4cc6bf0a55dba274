package seriatim;

import java.util.Arrays;

/** Waits for the change of one key: see "Watch" in formats/wire/TABLES.md. Null is no value. */
final class WatchCall extends TableCall<byte[]> {
    private static final int WATCH = 6;

    private WatchCall(Engine engine, long timeout, Encoder head, long waitEnd) {
        super(
                engine,
                timeout + Math.max(0, waitEnd - Time.now()),
                Op.FOLLOW_EXTENDED,
                out -> out.append(head).varint(Time.millisLeft(waitEnd)),
                in -> {
                    in.text(); // an empty position
                    return in.optional();
                });
    }

    /** Returns the key's value once it differs from {@code seen}, or at {@code until}. */
    static byte[] awaitChange(
            Engine engine, long timeout, String table, byte[] key, byte[] seen, long until) {
        Encoder head = new Encoder().u8(WATCH).text("").text("");
        FeedFilter.defaults().encode(head, 0);
        head.sized(Arguments.table(table)).sized(key).optional(seen);
        Retries retries = new Retries(TableOptions.defaults(), timeout);
        while (true) {
            long waitEnd = Time.now() + Follower.waitUntil(until);
            WatchCall call = new WatchCall(engine, timeout, head, waitEnd);
            try {
                byte[] value = call.perform();
                if (!Arrays.equals(value, seen) || Time.now() >= until) {
                    return value;
                }
                retries = new Retries(TableOptions.defaults(), timeout);
            } catch (SeriatimException e) {
                if (!retries.allowAnotherAfter(call, false)) {
                    throw e;
                }
                retries.awaitNext();
            }
        }
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        in.sized(); // a follower's cursor
        super.reply(in, exchange);
    }
}
