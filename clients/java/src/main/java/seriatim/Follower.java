package seriatim;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * A consumer of the feed: the commits that its filter selects, in their order. The server keeps
 * nothing for it, so it needs no closing, and goes on at another table server. Calls from several
 * threads take turns, except {@link #acknowledge}.
 */
public final class Follower implements Iterable<Commit> {
    private static final int OPEN = 0;
    private static final int POLL = 1;
    private static final int ACKNOWLEDGE = 2;
    private static final int FIRST_COPY = 3;
    private static final int REMOVE = 4;
    private static final int POSITION_BYTES_MAX = 255;

    /** The longest wait of the server. A request with a longer one would hide an outage. */
    private static final long WAIT_MAX = 10 * Time.SECOND;

    /** Fair, so that a thread that keeps polling lets another have its turn. */
    private final ReentrantLock lock = new ReentrantLock(true);

    private final Engine engine;
    private final long timeout;
    private final String holder;
    private final FeedFilter filter;

    /** The commits that were received, and not handed out yet. */
    private final Queue<Commit> unread = new ArrayDeque<>();

    /** Guarded by the engine's lock. */
    private byte[] cursor = new byte[0];

    /** The position after the unread commits. */
    private String received;

    private volatile String position;

    private final class FollowCall<T> extends TableCall<T> {
        private final int action;
        private String reached;

        FollowCall(int action, long wait, Consumer<Encoder> fields, Function<Decoder, T> reader) {
            super(engine, timeout + wait, filter.op(), fields, reader);
            this.action = action;
        }

        @Override
        void encode(Encoder out, Exchange exchange) {
            out.u8(action).text(holder).sized(action == OPEN ? new byte[0] : cursor);
            if (op().isExtended()) {
                filter.encode(out, 0);
            }
            super.encode(out, exchange);
        }

        @Override
        void reply(Decoder in, Exchange exchange) {
            byte[] next = in.sized();
            boolean wanted = !isDone(); // Otherwise the cursor would skip commits.
            super.reply(in, exchange);
            if (wanted && action != ACKNOWLEDGE && next.length > 0) {
                cursor = next;
            }
        }

        @Override
        T read(Decoder in) {
            reached = in.text();
            T result = super.read(in);
            if (action == FIRST_COPY && isDone()) {
                StepCall.abort(engine, (Long) result);
            }
            return result;
        }
    }

    /** {@code holder} is empty for none. */
    Follower(Engine engine, long timeout, String holder, FeedFilter filter) {
        this.engine = engine;
        this.timeout = timeout;
        this.holder = holder;
        this.filter = filter;
    }

    /** How long one request may ask the server to wait, for a caller who waits until a moment. */
    static long waitUntil(long moment) {
        return Math.clamp(moment - Time.now(), 0, WAIT_MAX);
    }

    Follower open(String after) {
        byte[] from = after == null ? new byte[0] : checked(after);
        move(new FollowCall<>(OPEN, 0, out -> out.sized(from), _ -> null));
        position = received;
        return this;
    }

    void removeHolder() {
        new FollowCall<>(REMOVE, 0, _ -> {}, _ -> null).perform();
    }

    /** The position up to which this follower has handed out all commits. */
    public String position() {
        return position;
    }

    /**
     * Returns the next commits as soon as there are any, or none after the wait. The client's
     * timeout comes on top of the wait.
     */
    public List<Commit> poll(Duration wait) {
        long until = Time.now() + (wait.isZero() ? 0 : Arguments.positiveNanos("the wait", wait));
        List<Commit> commits;
        do {
            commits = take(until, Integer.MAX_VALUE);
        } while (commits.isEmpty() && Time.now() < until);
        return commits;
    }

    /** An endless iterator, whose {@code next} waits until a commit, an error or an interrupt. */
    @Override
    public Iterator<Commit> iterator() {
        return new Iterator<>() {
            @Override
            public boolean hasNext() {
                return true;
            }

            @Override
            public Commit next() {
                List<Commit> commits;
                do {
                    commits = take(Time.NEVER, 1);
                } while (commits.isEmpty());
                return commits.get(0);
            }
        };
    }

    private List<Commit> take(long latest, int most) {
        long until = Math.min(latest, Time.now() + WAIT_MAX);
        Consumer<Encoder> wait = out -> out.varint(Time.millisLeft(until));
        return locked(() -> {
            if (unread.isEmpty()) {
                long left = waitUntil(until);
                unread.addAll(move(new FollowCall<>(POLL, left, wait, this::readCommits)));
            }
            List<Commit> taken = new ArrayList<>();
            while (taken.size() < most && !unread.isEmpty()) {
                taken.add(unread.remove());
            }
            position = unread.isEmpty() ? received : taken.get(most - 1).position();
            return taken;
        });
    }

    private List<Commit> readCommits(Decoder in) {
        return in.each(commit -> new Commit(commit, filter.op().isExtended()));
    }

    /** Durably moves the holder to a position. The feed may then drop the commits up to it. */
    public void acknowledge(String position) {
        byte[] to = checked(position);
        new FollowCall<>(ACKNOWLEDGE, 0, out -> out.sized(to), _ -> null).perform();
    }

    /** As {@link #firstCopy(Duration)}, with a lifetime of 30 s. */
    public TableSnapshot firstCopy() {
        return firstCopy(0);
    }

    /** Returns a snapshot, and moves the follower and its holder to exactly that snapshot. */
    public TableSnapshot firstCopy(Duration lifetime) {
        return firstCopy(TableOptions.defaults().withLifetime(lifetime).lifetimeMillis());
    }

    private TableSnapshot firstCopy(long millis) {
        FollowCall<Long> call =
                new FollowCall<>(FIRST_COPY, 0, out -> out.varint(millis), StepCall::readPointer);
        return locked(() -> {
            long pointer = move(call);
            unread.clear();
            position = received;
            return new TableSnapshot(new HostedTransaction(engine, timeout, pointer));
        });
    }

    private <T> T move(FollowCall<T> call) {
        T result = call.perform();
        received = call.reached;
        return result;
    }

    private static byte[] checked(String position) {
        byte[] bytes = Arguments.utf8("the position", position);
        Arguments.require(
                bytes.length > 0 && bytes.length <= POSITION_BYTES_MAX,
                "the position must be that of a commit or a follower");
        return bytes;
    }

    private <T> T locked(Supplier<T> call) {
        try {
            lock.lockInterruptibly();
        } catch (InterruptedException _) {
            throw CancelledException.afterInterrupt();
        }
        try {
            return call.get();
        } finally {
            lock.unlock();
        }
    }
}
