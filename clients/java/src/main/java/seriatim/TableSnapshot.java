package seriatim;

/** A read-only view of all tables at one moment. It ends with its lifetime or its connection. */
public final class TableSnapshot extends TableView implements AutoCloseable {
    TableSnapshot(HostedTransaction hosted) {
        super(hosted);
    }

    /** Releases the snapshot, without waiting for the server. */
    @Override
    public void close() {
        hosted().close();
    }
}
