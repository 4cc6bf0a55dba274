package seriatim.phoenix;

import static org.junit.Assert.assertEquals;

import com.fasterxml.jackson.databind.ObjectMapper;

import java.io.File;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;

/** {@code seriatim serve --tephra}, and the commands that an operator runs beside it. */
final class Seriatim extends Manager {
    private static final String LOG = "seriatim.log";
    private static final File PORTS = new File("ports.json");

    private final Cluster cluster;
    private final String data;

    Seriatim(Cluster cluster, String data) {
        this.cluster = cluster;
        this.data = data;
    }

    @Override
    void start() throws Exception {
        Files.deleteIfExists(PORTS.toPath());
        String serve =
                "serve --data %s --storage lossy --conflict-index-mb 8 --snapshot-age-secs 0"
                        + " --listen 127.0.0.1:0 --admin off --ports-file %s"
                        + " --tephra 127.0.0.1:%s --tephra-timeout-secs %s"
                        + " --tephra-zookeeper %s --tephra-host localhost";
        launch(
                seriatim(
                        String.format(
                                serve, data, PORTS, PORT, TIMEOUT_SECONDS, cluster.zooKeeper())),
                LOG);
    }

    @Override
    void publishSnapshot() throws Exception {
        Poll.until("the ports file exists", PORTS::exists);
        String address = new ObjectMapper().readTree(PORTS).get("client").asText();
        putSnapshot("--addr " + address, Cluster.SNAPSHOTS);
    }

    /** Puts the stopped server's state into a new directory of HDFS, for Tephra. */
    void exportTo(String directory) throws Exception {
        cluster.hdfs("-mkdir", "-p", directory);
        putSnapshot("--data " + data, directory);
    }

    private void putSnapshot(String source, String directory) throws Exception {
        File local = new File("snapshot");
        run("tephra snapshot " + source, Redirect.to(local));
        // -put appends a suffix to the name while it copies. A region server that lists
        // "snapshot.<ms>._COPYING_" stops reading snapshots until it is restarted.
        String temporary = directory + "/.in-progress";
        cluster.hdfs("-put", "-f", local.getPath(), temporary);
        cluster.hdfs("-mv", temporary, directory + "/snapshot." + System.currentTimeMillis());
    }

    /** Makes the data directory from the directory in HDFS of a stopped Tephra. */
    void importFrom(String directory) throws Exception {
        File copy = new File(data + "-source");
        cluster.hdfs("-get", directory, copy.getPath());
        File newest =
                Collections.max(
                        Arrays.asList(
                                copy.listFiles((parent, name) -> name.startsWith("snapshot."))));
        run("tephra import " + newest + " --data " + data, Redirect.appendTo(new File(LOG)));
    }

    private static void run(String arguments, Redirect output) throws Exception {
        ProcessBuilder builder = new ProcessBuilder(seriatim(arguments)).redirectOutput(output);
        int status = builder.redirectError(Redirect.appendTo(new File(LOG))).start().waitFor();
        assertEquals("exit code of seriatim " + arguments, 0, status);
    }

    private static List<String> seriatim(String arguments) {
        List<String> command = new ArrayList<>(Arrays.asList(arguments.split(" ")));
        command.add(0, System.getenv("SERIATIM_BIN"));
        return command;
    }
}
