package seriatim.tephra;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.distributed.PooledClientProvider;
import org.apache.tephra.distributed.TransactionServiceClient;
import org.apache.twill.discovery.Discoverable;
import org.apache.twill.discovery.ZKDiscoveryService;
import org.apache.twill.zookeeper.ZKClientService;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.ZooKeeperServer;

import java.io.File;
import java.net.InetSocketAddress;
import java.util.ArrayList;
import java.util.List;

/** A ZooKeeper server in this process, and the discovery service that Tephra's client uses. */
final class Registry {
    /** ZooKeeper limits sessions to 20 ticks, so a killed server's node disappears within 4 s. */
    private static final int TICK_MS = 200;

    private final String address;
    private final ZKClientService session;
    private final ZKDiscoveryService discovery;

    Registry(Harness harness) throws Exception {
        File data = harness.newDirectory().toFile();
        var listener = ServerCnxnFactory.createFactory(new InetSocketAddress("127.0.0.1", 0), 0);
        listener.startup(new ZooKeeperServer(data, data, TICK_MS));
        harness.own(listener::shutdown);
        address = "127.0.0.1:" + listener.getLocalPort();
        session = ZKClientService.Builder.of(address).build();
        session.startAndWait();
        harness.own(session::stopAndWait);
        discovery = new ZKDiscoveryService(session);
    }

    String address() {
        return address;
    }

    /** Writes the persistent node that an operator would create with ZooKeeper's shell. */
    void announce(int port) throws Exception {
        String node = "{\"service\":\"transaction\",\"hostname\":\"localhost\",\"port\":%d}";
        byte[] data = node.formatted(port).getBytes(UTF_8);
        session.create("/discoverable/transaction/seriatim", data, CreateMode.PERSISTENT).get();
    }

    /** The announced servers, each as HOST:PORT. */
    List<String> announced() {
        List<String> servers = new ArrayList<>();
        for (Discoverable server : discovery.discover("transaction")) {
            InetSocketAddress socket = server.getSocketAddress();
            servers.add(socket.getHostString() + ":" + socket.getPort());
        }
        return servers;
    }

    /** A client that knows only ZooKeeper's address. */
    TransactionSystemClient connect() {
        Configuration settings = Clients.settings();
        return new TransactionServiceClient(
                settings, new PooledClientProvider(settings, discovery));
    }
}
