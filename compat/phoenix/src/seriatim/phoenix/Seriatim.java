package seriatim.phoenix;

import static org.junit.Assert.assertEquals;

import com.fasterxml.jackson.databind.ObjectMapper;

import java.io.File;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.util.Arrays;

/** {@code seriatim serve --tephra}, and the commands that an operator runs beside it. */
final class Seriatim extends Manager {
    private static final String BINARY = System.getenv("SERIATIM_BIN");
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
        launch(
                Arrays.asList(
                        BINARY,
                        "serve",
                        "--data",
                        data,
                        "--storage",
                        "lossy",
                        "--conflict-index-mb",
                        "8",
                        "--listen",
                        "127.0.0.1:0",
                        "--admin",
                        "off",
                        "--ports-file",
                        PORTS.getPath(),
                        "--tephra",
                        "127.0.0.1:" + PORT),
                LOG);
        cluster.announce();
    }

    @Override
    void stop() throws Exception {
        if (isRunning()) {
            cluster.withdraw();
        }
        super.stop();
    }

    @Override
    void publishSnapshot() throws Exception {
        putSnapshot(Cluster.SNAPSHOTS);
    }

    /** Puts a current snapshot into a directory of HDFS. */
    void putSnapshot(String directory) throws Exception {
        Poll.until("the ports file exists", PORTS::exists);
        String address = new ObjectMapper().readTree(PORTS).get("client").asText();
        File local = new File("snapshot");
        run(Redirect.to(local), BINARY, "tephra", "snapshot", "--addr", address);
        // -put appends a suffix to the name while it copies. A region server that lists
        // "snapshot.<ms>._COPYING_" stops reading snapshots until it is restarted.
        String temporary = directory + "/.in-progress";
        cluster.hdfs("-put", "-f", local.getPath(), temporary);
        cluster.hdfs("-mv", temporary, directory + "/snapshot." + System.currentTimeMillis());
    }

    /** Makes the data directory from the newest snapshot in a directory of HDFS. */
    void importFrom(String directory) throws Exception {
        String local = data + ".snapshot";
        cluster.hdfs("-get", cluster.newestSnapshot(directory), local);
        run(Redirect.appendTo(new File(LOG)), BINARY, "tephra", "import", local, "--data", data);
    }

    private static void run(Redirect output, String... command) throws Exception {
        ProcessBuilder builder = new ProcessBuilder(command).redirectOutput(output);
        int status = builder.redirectError(Redirect.appendTo(new File(LOG))).start().waitFor();
        assertEquals("exit code of " + String.join(" ", command), 0, status);
    }
}
