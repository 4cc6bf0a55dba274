package seriatim;

import java.util.Arrays;
import java.util.List;
import java.util.Objects;

/**
 * One call of {@link Tables#consume}: see "Consume" in formats/wire/TABLES.md.
 *
 * <p>The loop keeps no position. The server moves the stored position in the transaction that gets
 * the function's writes, so both commit or neither does. After any failure, and even if its outcome
 * is unknown, the next request therefore gets exactly the commits that have had no effect.
 */
final class ConsumerLoop<E extends Exception> {
    private static final int CONSUME = 5;

    /** The stored positions are in a table with this prefix, in which no application writes. */
    private static final String RESERVED_TABLES = "seriatim.";

    /** The cursor of a client that knows pieces and tickets, and has no ticket to return. */
    private static final String NO_TICKET = "-";

    private final Engine engine;
    private final TableRunner runner;
    private final long timeout;
    private final String name;
    private final ConsumerOptions options;
    private final ConsumerFunction<E> function;
    private Retries retries;
    private long run;

    /** The failures since the last success, also those that do not count as attempts. */
    private int failures;

    /** Identifies the stored position at which the latest batch has started, or is null. */
    private String batchStart;

    /** The cursor for the next request. */
    private String cursor = NO_TICKET;

    /** The consumer returns if nothing has come by then. */
    private long idleAt;

    /** Asks for the next commits, and for the transaction of their effects. */
    private final class ConsumeCall extends TableCall<List<Commit>> {
        private final long waitEnd;
        private long pointer;

        /** Empty unless the server can make the work smaller. */
        private String ticket = "";

        /** The end of the lifetime, with which a ticket starts. */
        private long workEnd = Time.NEVER;

        ConsumeCall(long wait) {
            super(engine, timeout + wait, Op.FOLLOW_EXTENDED, null, null);
            waitEnd = Time.now() + wait;
        }

        @Override
        void encode(Encoder out, Exchange exchange) {
            options.encodeFilter(out.u8(CONSUME).text(name).text(cursor));
            options.transaction().encodeBegin(out, false, run, function.getClass().hashCode());
            out.varint(Time.millisLeft(waitEnd)).varint(options.batch());
            for (byte[] table : options.rebuiltTables()) {
                out.sized(table);
            }
        }

        @Override
        void reply(Decoder in, Exchange exchange) {
            ticket = in.text();
            if (ticket.matches("[0-9]{1,9} .*")) {
                long millis = Long.parseLong(ticket.substring(0, ticket.indexOf(' ')));
                workEnd = Time.now() + millis * Time.MILLISECOND;
            }
            super.reply(in, exchange);
        }

        @Override
        List<Commit> read(Decoder in) {
            in.text(); // the position
            pointer = in.u64();
            if (pointer != 0 && isDone()) {
                StepCall.abort(engine, pointer); // Its caller has left.
            }
            return in.each(commit -> new Commit(commit, true));
        }
    }

    ConsumerLoop(
            Engine engine,
            TableRunner runner,
            long timeout,
            String name,
            ConsumerOptions options,
            ConsumerFunction<E> function) {
        this.engine = engine;
        this.runner = runner;
        this.timeout = timeout;
        this.name = name;
        this.options = options;
        this.function = function;
    }

    /** Returns when the consumer is idle, or the client is closed. */
    void run() throws E {
        if (engine.isClosed()) {
            throw UnavailableException.closed();
        }
        startRun();
        idleAt = Time.now() + options.idleNanos();
        while (!engine.isClosed()) {
            ConsumeCall call = new ConsumeCall(Follower.waitUntil(idleAt));
            List<Commit> commits;
            try {
                commits = call.perform();
            } catch (SeriatimException e) {
                if (!recoversFrom(call, null, e)) {
                    throw e;
                }
                continue;
            }
            cursor = NO_TICKET;
            if (call.pointer != 0) {
                apply(call, commits);
            } else if (Time.now() >= idleAt) {
                return;
            } else {
                startRun();
            }
        }
    }

    private void startRun() {
        retries = new Retries(options.transaction(), timeout);
        run = runner.newRun();
        failures = 0;
    }

    private void apply(ConsumeCall call, List<Commit> commits) throws E {
        String start = startOf(commits);
        if (!Objects.equals(start, batchStart)) {
            // Another process of this consumer has succeeded, so any failures were lost races.
            retries = new Retries(options.transaction(), timeout);
        }
        batchStart = start;
        commits.removeIf(Commit::isOnlyAPosition);
        HostedTransaction tx =
                HostedTransaction.ofConsumer(
                        engine, timeout, options.transaction(), call.pointer, call.workEnd);
        TableFunction<Void, E> applyAll =
                transaction -> {
                    for (Commit commit : commits) {
                        tx.checkWork(false);
                        applyOne(transaction, commit);
                    }
                    return null;
                };
        try {
            runner.attempt(tx, applyAll, false, false);
            runner.report(options.transaction(), attemptNumber(), tx, null, false);
            startRun();
        } catch (Throwable e) {
            tx.close();
            if (call.workEnd != Time.NEVER && isLost(tx, e)) {
                cursor = tx.wasTooLarge() ? call.ticket : NO_TICKET;
                runner.report(options.transaction(), attemptNumber(), tx, e, true);
                Retries.sleep(Time.pause(1, failures++));
            } else if (!recoversFrom(tx.sourceOf(e), tx, e)) {
                throw e;
            }
        }
        if (!commits.isEmpty()) {
            idleAt = Time.now() + options.idleNanos();
        }
    }

    /** Each call has its own scope, because a thread that it leaves is no part of the next. */
    private void applyOne(TableTransaction transaction, Commit commit) throws E {
        TableFunction<Void, E> call =
                tx -> {
                    function.accept(tx, commit);
                    return null;
                };
        runner.nesting().call(call, transaction);
    }

    /** Whether the transaction has failed in a way that less work may avoid. */
    private static boolean isLost(HostedTransaction tx, Throwable error) {
        if (!(error instanceof Exception) || error instanceof InterruptedException) {
            return false;
        }
        TableCall<?> failed = tx.sourceOf(error);
        return tx.needsLessWork() || failed != null && failed.error() instanceof LostException;
    }

    /** The parts of a first copy may share a position, so their first row tells them apart. */
    private static String startOf(List<Commit> commits) {
        if (commits.isEmpty()) {
            return null;
        }
        Commit first = commits.get(0);
        if (!first.isCopy() || first.changes().isEmpty()) {
            return first.position() + " " + first.piece().map(Commit.Piece::number).orElse(0L);
        }
        Commit.Change row = first.changes().get(0);
        return row.table() + " " + Arrays.toString(row.keyBytes());
    }

    private int attemptNumber() {
        return failures + 1;
    }

    /**
     * Pauses and returns true, unless the error is for the caller.
     *
     * @param failed the request that has failed, or null if the error is the function's own
     * @param tx the transaction that has failed, or null if the server has begun none
     */
    private boolean recoversFrom(TableCall<?> failed, HostedTransaction tx, Throwable error) {
        boolean closed = failed != null && engine.isClosed();
        boolean isSetback = !closed && failed != null && isSetback(failed);
        boolean isRetry =
                !closed
                        && !isSetback
                        && retries.allowAnotherAfter(failed, tx != null && tx.wasSlow());
        if (tx != null) {
            runner.report(options.transaction(), attemptNumber(), tx, error, isSetback || isRetry);
        }
        if (isSetback) {
            if (failed.hasExpired()) {
                Log.warn("the consumer \"" + Text.printable(name) + "\" waits for a server", error);
            }
            Retries.sleep(failed.pauseBeforeAttempt(failures));
        } else if (isRetry) {
            retries.awaitNext();
        } else if (!closed) {
            retries.giveUp(error);
            return false;
        }
        failures++;
        return true;
    }

    /** Whether a failure says nothing against this consumer, which may then go on without limit. */
    private static boolean isSetback(TableCall<?> failed) {
        SeriatimException error = failed.error();
        if (error instanceof ConflictException conflict) {
            // Another process of this consumer was first.
            return conflict.table().orElse("").startsWith(RESERVED_TABLES);
        }
        return error instanceof UnknownOutcomeException
                || error instanceof UnavailableException && failed.hasExpired();
    }
}
