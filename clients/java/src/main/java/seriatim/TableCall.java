package seriatim;

import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Function;

/** A request to a table server: see formats/wire/TABLES.md. Every one is safe to repeat. */
class TableCall<T> extends Call<T> {
    private static final int AGAIN = 1;
    private static final int UNKNOWN = 7;
    private static final int RETRYABLE = 1;
    private static final int AT_ONCE = 2;

    private final Op op;
    private final Consumer<Encoder> body;
    private final Function<Decoder, T> reader;
    private int flags;
    private long leastPause;
    private int repeats;
    private boolean hasEndedTransaction;

    /** The transaction that it commits, or 0. */
    private long commits;

    /** The copies that were sent, less those that the server refused without effect. */
    private int copiesInDoubt;

    private long lastSentAt;

    /** The body or the reader is null if a subclass overrides the method that uses it. */
    TableCall(
            Engine engine,
            long timeout,
            Op op,
            Consumer<Encoder> body,
            Function<Decoder, T> reader) {
        super(engine, timeout);
        this.op = op;
        this.body = body;
        this.reader = reader;
    }

    final void commits(long pointer) {
        commits = pointer;
    }

    /** Sends it, and waits for the result. */
    final T perform() {
        return Operation.of(this).await();
    }

    /** Whether the server has answered with a failure that another attempt may avoid. */
    final boolean allowsAttempt() {
        return (flags & RETRYABLE) != 0 && error().retryable();
    }

    /** Whether the server has answered with a failure after which there can be no commit. */
    final boolean hasEndedTransaction() {
        return hasEndedTransaction;
    }

    /** When the copy was sent that the server has answered. */
    final long lastSentAt() {
        return lastSentAt;
    }

    final long pauseBeforeAttempt(int earlier) {
        return (flags & AT_ONCE) != 0 ? 0 : Math.max(leastPause, Time.pause(1, earlier));
    }

    @Override
    final Op op() {
        return op;
    }

    @Override
    void encode(Encoder out, Exchange exchange) {
        body.accept(out);
    }

    @Override
    final void sent() {
        copiesInDoubt++;
    }

    @Override
    final void refused(ServerException refusal) {
        if (refusal.hadNoEffect()) {
            copiesInDoubt--;
        }
        super.refused(refusal);
    }

    @Override
    final void giveUp(SeriatimException why) {
        fail(commits != 0 && copiesInDoubt > 0 ? Decision.inDoubt(commits, why) : why);
    }

    T read(Decoder in) {
        return reader.apply(in);
    }

    @Override
    void reply(Decoder in, Exchange exchange) {
        lastSentAt = exchange.sentAt();
        int kind = in.u8();
        if (kind == 0) {
            T result = read(in);
            in.end();
            succeed(result);
        } else if (!isDone()) {
            int given = in.u8();
            long millis = in.varint();
            leastPause = Math.min(TimeUnit.MILLISECONDS.toNanos(millis), Time.FOREVER);
            SeriatimException failure =
                    failure(kind, Text.printable(in.text()), (given & RETRYABLE) != 0, in);
            if (kind == AGAIN) {
                retry(failure, Math.max(leastPause, Time.pause(1, repeats++)));
            } else if (kind == UNKNOWN) {
                giveUp(failure);
            } else {
                flags = given;
                hasEndedTransaction = true;
                fail(failure);
            }
        }
    }

    private static SeriatimException failure(
            int kind, String message, boolean retryable, Decoder in) {
        return switch (kind) {
            case 2 -> new ConflictException(message, retryable, in);
            case 3 -> new LostException(message, retryable);
            case 4 -> new InvalidRequestException(message, retryable);
            case AGAIN, 5, UNKNOWN -> new UnavailableException(message, null, retryable);
            case 8 -> new FeedException(message, retryable, in);
            case 9 -> new ForbiddenException(message);
            case 10 -> new UnsupportedException(message);
            case 11 -> new AlreadyCommittedException(message, in);
            case 12 -> new IdempotencyKeyReusedException(message);
            case 13 -> new ConditionFailedException(message, in);
            default -> new StoreException(message, retryable);
        };
    }
}
