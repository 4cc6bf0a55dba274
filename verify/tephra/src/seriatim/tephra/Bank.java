package seriatim.tephra;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertTrue;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionConflictException;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionSystemClient;

import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;

/** Concurrent transfers between accounts. Each transfer also audits its snapshot. */
final class Bank {
    /** The end of a transfer, as the client saw it. */
    record Outcome(long transaction, boolean committed) {}

    /** A version of an account, with the transaction that wrote it and its other account. */
    private record Entry(long balance, long writer, String counterpart) {}

    private record Transfer(long transaction, String from, String to, long amount) {}

    private static final long OPENING_BALANCE = 1000;
    private static final List<String> ACCOUNTS =
            IntStream.range(0, 64).mapToObj(number -> "account-" + number).toList();

    private final TransactionSystemClient client;
    private final Store<Entry> store = new Store<>();
    private final Set<Long> pointers = ConcurrentHashMap.newKeySet();
    private final Queue<Transfer> acknowledged = new ConcurrentLinkedQueue<>();
    private final AtomicLong lastAcknowledged = new AtomicLong();
    private final Queue<Long> visibleAtRollback = new ConcurrentLinkedQueue<>();
    private final AtomicLong rollbacks = new AtomicLong();

    Bank(TransactionSystemClient client) throws TransactionFailureException {
        this.client = client;
        var opening = store.begin(client);
        long id = opening.transaction().getTransactionId();
        for (String account : ACCOUNTS) {
            opening.put(account, new Entry(OPENING_BALANCE, id, account));
        }
        opening.context().finish();
        lastAcknowledged.set(id);
    }

    /** Tries one random transfer. Any failure other than a conflict is thrown. */
    Outcome transfer() throws TransactionFailureException {
        var random = ThreadLocalRandom.current();
        int index = random.nextInt(ACCOUNTS.size());
        String from = ACCOUNTS.get(index);
        String to = ACCOUNTS.get((index + random.nextInt(1, ACCOUNTS.size())) % ACCOUNTS.size());
        long amount = random.nextLong(1, 100);

        long earlier = lastAcknowledged.get();
        var session = store.begin(client);
        session.beforeRollback(this::observeRollback);
        long id = claimPointer(session.transaction());
        assertTrue(id + " misses commit " + earlier, session.transaction().isVisible(earlier));
        audit(session.transaction());

        session.put(from, new Entry(session.get(from).balance() - amount, id, to));
        if (random.nextInt(4) == 0) {
            // The two halves get different pointers, which must become visible together.
            session.context().checkpoint();
            claimPointer(session.transaction());
        }
        session.put(to, new Entry(session.get(to).balance() + amount, id, from));
        try {
            session.context().finish();
        } catch (TransactionConflictException conflict) {
            // The context attaches the errors of its rollback and abort to the conflict.
            assertEquals(List.of(), List.of(conflict.getSuppressed()));
            assertEquals("committed but rolled back", List.of(), List.copyOf(visibleAtRollback));
            return new Outcome(id, false);
        }
        acknowledged.add(new Transfer(id, from, to, amount));
        lastAcknowledged.set(id);
        return new Outcome(id, true);
    }

    /** Checks that the balances result from exactly the acknowledged transfers. */
    void reconcile() {
        Transaction reader = Clients.snapshot(client);
        audit(reader);
        for (Transfer transfer : acknowledged) {
            assertTrue("lost " + transfer, reader.isVisible(transfer.transaction()));
        }
        for (String account : ACCOUNTS) {
            long balance = OPENING_BALANCE;
            for (Transfer transfer : acknowledged) {
                balance += transfer.to().equals(account) ? transfer.amount() : 0;
                balance -= transfer.from().equals(account) ? transfer.amount() : 0;
            }
            assertEquals(account, balance, store.get(account, reader).balance());
        }
    }

    String counts() {
        return "%d transfers acknowledged, %d rolled back, %d unique pointers"
                .formatted(acknowledged.size(), rollbacks.get(), pointers.size());
    }

    private long claimPointer(Transaction transaction) {
        long pointer = transaction.getWritePointer();
        assertTrue("pointer " + pointer + " was issued twice", pointers.add(pointer));
        return pointer;
    }

    /** Checks the total, and that the reader sees both halves of each account's last transfer. */
    private void audit(Transaction reader) {
        long total = 0;
        for (String account : ACCOUNTS) {
            Entry entry = store.get(account, reader);
            total += entry.balance();
            assertTrue(
                    "a snapshot has only half of a transfer",
                    store.versions(entry.counterpart(), reader)
                            .anyMatch(other -> other.writer() == entry.writer()));
        }
        assertEquals("the total of a snapshot", OPENING_BALANCE * ACCOUNTS.size(), total);
    }

    /** Until the client aborts a transaction, only a commit can have made it visible. */
    private void observeRollback(Transaction transaction) {
        rollbacks.incrementAndGet();
        if (Clients.snapshot(client).isVisible(transaction.getTransactionId())) {
            visibleAtRollback.add(transaction.getTransactionId());
        }
    }
}
