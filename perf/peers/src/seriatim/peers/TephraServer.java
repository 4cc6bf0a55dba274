package seriatim.peers;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionManager;
import org.apache.tephra.TxConstants;
import org.apache.tephra.distributed.TransactionServiceThriftHandler;
import org.apache.tephra.distributed.thrift.TTransactionServer;
import org.apache.tephra.metrics.TxMetricsCollector;
import org.apache.tephra.persist.LocalFileTransactionStateStorage;
import org.apache.tephra.rpc.ThriftRPCServer;
import org.apache.tephra.snapshot.SnapshotCodecProvider;
import org.apache.tephra.txprune.TransactionPruningService;

/**
 * Tephra's Thrift server and transaction manager, with the log in a local directory.
 *
 * <p>These are the parts that Tephra's service starts once it is the leader. A single server needs
 * no election, and so no ZooKeeper. The local log is flushed to the kernel, but never synced.
 */
public final class TephraServer {
    private TephraServer() {}

    /** Takes the port and the log's directory. Runs until it is killed. */
    public static void main(String[] arguments) {
        var settings = new Configuration(false);
        settings.set(TxConstants.Manager.CFG_TX_SNAPSHOT_LOCAL_DIR, arguments[1]);
        var metrics = new TxMetricsCollector();
        var codecs = new SnapshotCodecProvider(settings);
        var storage = new LocalFileTransactionStateStorage(settings, codecs, metrics);
        var manager = new TransactionManager(settings, storage, metrics);
        var pruning = new TransactionPruningService(settings, manager);
        ThriftRPCServer.builder(TTransactionServer.class)
                .setHost("127.0.0.1")
                .setPort(Integer.parseInt(arguments[0]))
                .setWorkerThreads(TxConstants.Service.DEFAULT_DATA_TX_SERVER_THREADS)
                .setIOThreads(TxConstants.Service.DEFAULT_DATA_TX_SERVER_IO_THREADS)
                .setMaxReadBufferBytes(TxConstants.Service.DEFAULT_DATA_TX_THRIFT_MAX_READ_BUFFER)
                .build(new TransactionServiceThriftHandler(manager, pruning))
                .startAndWait();
    }
}
