package seriatim.phoenix;

import static org.junit.Assert.assertEquals;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.hbase.Cell;
import org.apache.hadoop.hbase.CellUtil;
import org.apache.hadoop.hbase.HBaseTestingUtility;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.Admin;
import org.apache.hadoop.hbase.client.Result;
import org.apache.hadoop.hbase.client.ResultScanner;
import org.apache.hadoop.hbase.client.Scan;
import org.apache.hadoop.hbase.client.Table;
import org.apache.hadoop.hbase.client.TableDescriptor;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.util.Bytes;
import org.apache.phoenix.query.QueryConstants;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** ZooKeeper, HDFS, an HBase master and one region server with Phoenix, all in this JVM. */
final class Cluster {
    /** The directory in HDFS from which the region server reads transaction snapshots. */
    static final String SNAPSHOTS = "/tephra/snapshots";

    /** A setting for clients in the handbook. */
    private static final Pattern RECOMMENDED =
            Pattern.compile("`(data\\.tx\\.client\\.[.\\w]+)`\\s+set\\s+to\\s+(\\w+)");

    private final HBaseTestingUtility hbase = new HBaseTestingUtility();
    private final String handbook =
            new String(Files.readAllBytes(Paths.get(System.getProperty("handbook"))), UTF_8);

    Cluster() throws Exception {
        Configuration settings = hbase.getConfiguration();
        settings.set("phoenix.transactions.enabled", "true");
        settings.set("data.tx.snapshot.dir", SNAPSHOTS);
        // The region server looks for a snapshot every 15 s at most, and ignores one that is older
        // than two intervals.
        settings.set("data.tx.snapshot.interval", "14");
        settings.set(
                "hbase.regionserver.wal.codec",
                "org.apache.hadoop.hbase.regionserver.wal.IndexedWALEditCodec");
        for (String role : new String[] {"master", "regionserver"}) {
            settings.set("hbase." + role + ".ipc.address", "127.0.0.1");
            settings.set("hbase." + role + ".info.port", "-1");
        }
        hbase.startMiniCluster();
        hdfs("-mkdir", "-p", SNAPSHOTS);
    }

    String zooKeeper() {
        return "localhost:" + hbase.getZkCluster().getClientPort();
    }

    String fileSystem() {
        return hbase.getConfiguration().get("fs.defaultFS");
    }

    /**
     * Opens a session. Phoenix keeps one metadata cache and one pool of Thrift connections for each
     * user name, so different names behave like different application processes.
     */
    Session session(String application) throws SQLException {
        Properties settings = new Properties();
        settings.setProperty("phoenix.transactions.enabled", "true");
        Matcher advice = RECOMMENDED.matcher(handbook);
        while (advice.find()) {
            settings.setProperty(advice.group(1), advice.group(2));
        }
        String url = "jdbc:phoenix:" + zooKeeper() + ":/hbase:" + application;
        return new Session(DriverManager.getConnection(url, settings));
    }

    /** Runs {@code hdfs dfs} with these arguments. */
    void hdfs(String... arguments) throws Exception {
        FsShell shell = new FsShell(new Configuration(hbase.getConfiguration()));
        assertEquals("hdfs dfs " + String.join(" ", arguments), 0, shell.run(arguments));
    }

    /** Flushes the table and runs a major compaction. Returns when both are done. */
    void flushAndCompact(String table) throws IOException {
        hbase.flush(TableName.valueOf(table));
        hbase.compact(TableName.valueOf(table), true);
    }

    /** Runs a major compaction, for which the table has one more coprocessor. */
    void compactWith(String table, Class<?> coprocessor) throws IOException {
        Admin admin = hbase.getAdmin();
        TableDescriptor original = admin.getDescriptor(TableName.valueOf(table));
        admin.modifyTable(
                TableDescriptorBuilder.newBuilder(original)
                        .setCoprocessor(coprocessor.getName())
                        .build());
        flushAndCompact(table);
        admin.modifyTable(original);
    }

    /** Returns every stored version as "key=value", visible or not: by key, and newest first. */
    List<String> versions(String table) throws IOException {
        List<String> versions = new ArrayList<>();
        try (Table raw = hbase.getConnection().getTable(TableName.valueOf(table));
                ResultScanner rows = raw.getScanner(new Scan().readAllVersions())) {
            for (Result row : rows) {
                for (Cell cell : row.rawCells()) {
                    // Phoenix adds a marker column to each row.
                    if (!CellUtil.matchingQualifier(
                            cell, QueryConstants.ENCODED_EMPTY_COLUMN_BYTES)) {
                        versions.add(
                                Bytes.toString(row.getRow())
                                        + "="
                                        + Bytes.toString(CellUtil.cloneValue(cell)));
                    }
                }
            }
        }
        return versions;
    }
}
