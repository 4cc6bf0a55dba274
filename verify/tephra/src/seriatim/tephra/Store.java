package seriatim.tephra;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionAware;
import org.apache.tephra.TransactionContext;
import org.apache.tephra.TransactionFailureException;
import org.apache.tephra.TransactionSystemClient;

import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.function.Consumer;
import java.util.stream.Stream;

/**
 * A multi-version store in memory. As in HBase, a write is stored at once under its write pointer,
 * readers filter by their snapshot, and a rollback removes the writes.
 */
final class Store<V> {
    private record Write(String row, long pointer) {}

    private final Map<String, NavigableMap<Long, V>> rows = new ConcurrentHashMap<>();

    /** The values of a row that the reader sees, newest first. */
    Stream<V> versions(String row, Transaction reader) {
        return row(row).descendingMap().entrySet().stream()
                .filter(version -> reader.isVisible(version.getKey()))
                .map(Map.Entry::getValue);
    }

    /** The newest value that the reader sees, or null. */
    V get(String row, Transaction reader) {
        return versions(row, reader).findFirst().orElse(null);
    }

    /** Starts a transaction on this store. */
    Session begin(TransactionSystemClient client) throws TransactionFailureException {
        var session = new Session(client);
        session.context.start();
        return session;
    }

    /** Commits one write in a transaction of its own. */
    void commit(TransactionSystemClient client, String row, V value)
            throws TransactionFailureException {
        begin(client).put(row, value).context().finish();
    }

    private NavigableMap<Long, V> row(String row) {
        return rows.computeIfAbsent(row, _ -> new ConcurrentSkipListMap<>());
    }

    /** One transaction's access to the store, driven by Tephra's {@link TransactionContext}. */
    final class Session implements TransactionAware {
        private final TransactionContext context;
        private final List<Write> writes = new ArrayList<>();
        private Transaction transaction;
        private Consumer<Transaction> beforeRollback = _ -> {};

        Session(TransactionSystemClient client) {
            context = new TransactionContext(client, this);
        }

        TransactionContext context() {
            return context;
        }

        /** The transaction with its latest checkpoint, also after its end. */
        Transaction transaction() {
            return transaction;
        }

        V get(String row) {
            return Store.this.get(row, transaction);
        }

        Session put(String row, V value) {
            row(row).put(transaction.getWritePointer(), value);
            writes.add(new Write(row, transaction.getWritePointer()));
            return this;
        }

        void beforeRollback(Consumer<Transaction> observer) {
            beforeRollback = observer;
        }

        @Override
        public void startTx(Transaction started) {
            transaction = started;
        }

        @Override
        public void updateTx(Transaction checkpointed) {
            transaction = checkpointed;
        }

        @Override
        public Collection<byte[]> getTxChanges() {
            return writes.stream().map(write -> write.row().getBytes(UTF_8)).toList();
        }

        @Override
        public boolean commitTx() {
            return true;
        }

        @Override
        public void postTxCommit() {
            writes.clear();
        }

        @Override
        public boolean rollbackTx() {
            beforeRollback.accept(transaction);
            writes.forEach(write -> row(write.row()).remove(write.pointer()));
            writes.clear();
            return true;
        }

        @Override
        public String getTransactionAwareName() {
            return "store";
        }
    }
}
