package seriatim.phoenix;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionServiceMain;

import java.util.Arrays;

/** Tephra's own service, with its election in ZooKeeper and its state in HDFS. */
public final class Tephra extends Manager {
    private final Cluster cluster;
    private final String directory;

    Tephra(Cluster cluster, String directory) {
        this.cluster = cluster;
        this.directory = directory;
    }

    @Override
    void start() throws Exception {
        launch(
                Arrays.asList(
                        System.getProperty("java.home") + "/bin/java",
                        "-XX:TieredStopAtLevel=1",
                        "-Djava.net.preferIPv4Stack=true",
                        Tephra.class.getName(),
                        cluster.zooKeeper(),
                        cluster.fileSystem(),
                        directory),
                "tephra.log");
    }

    @Override
    void publishSnapshot() {
        // The service writes one every 5 s by itself.
    }

    /** Runs the service. Takes the addresses of ZooKeeper and HDFS, and the state's directory. */
    public static void main(String[] arguments) throws Exception {
        Configuration settings = new Configuration();
        settings.set("data.tx.zookeeper.quorum", arguments[0]);
        settings.set("fs.defaultFS", arguments[1]);
        settings.set("data.tx.snapshot.dir", arguments[2]);
        settings.set("data.tx.snapshot.interval", "5");
        settings.setInt("data.tx.timeout", TIMEOUT_SECONDS);
        settings.set("data.tx.bind.address", "localhost");
        settings.setInt("data.tx.bind.port", PORT);
        // After a kill, the next process leads only when this session has expired.
        settings.set("zookeeper.session.timeout", "6000");
        settings.set("dfs.replication", "1");
        // Hadoop's own shutdown hook would close HDFS before the last snapshot is written.
        settings.set("fs.automatic.close", "false");
        new TransactionServiceMain(settings).doMain(arguments);
    }
}
