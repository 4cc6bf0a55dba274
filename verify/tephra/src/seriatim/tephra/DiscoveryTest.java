package seriatim.tephra;

import static org.junit.Assert.assertEquals;
import static org.junit.Assert.assertNull;

import com.google.gson.JsonElement;
import com.google.gson.JsonObject;

import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionSystemClient;
import org.junit.Before;
import org.junit.Rule;
import org.junit.Test;

import java.util.ArrayList;
import java.util.List;

/** Clients that find the server through ZooKeeper. */
public final class DiscoveryTest {
    @Rule public final Harness harness = new Harness();
    private final Store<String> store = new Store<>();
    private Registry registry;

    /** Starts an empty ZooKeeper for this test alone. */
    @Before
    public void startZooKeeper() throws Exception {
        registry = new Registry(harness);
    }

    /** A standalone server needs no ZooKeeper session: clients accept a persistent node. */
    @Test
    public void clientFindsAServerAnnouncedByHand() throws Exception {
        Server server = Server.start(harness);
        registry.announce(server.tephraPort());
        assertIsDiscovered(server);
    }

    /** Tephra's discovery service has to parse the node that the server writes. */
    @Test
    public void clientFindsAServerThatAnnouncesItself() throws Exception {
        assertIsDiscovered(startAnnouncing());
    }

    /** One client and its open transaction continue after a kill of the leader. */
    @Test
    public void clientFollowsAFailover() throws Exception {
        Server first = startAnnouncing("--peers", "127.0.0.1:0", "--cluster-init");
        List<Server> members = new ArrayList<>(List.of(first));
        while (members.size() < 3) {
            members.add(startAnnouncing("--peers", "127.0.0.1:0", "--join", first.address()));
        }
        Harness.await("three voters", () -> voters(first).size() == 3);
        Server leader = awaitAnnouncedLeader(members);
        TransactionSystemClient client = registry.connect();
        store.commit(client, "before", "kept");
        var open = store.begin(client).put("across", "kept");

        leader.kill();
        members.remove(leader);
        store.commit(client, "after", "kept");
        assertNull(store.get("across", Clients.snapshot(client)));
        open.context().finish();
        Transaction reader = Clients.snapshot(client);
        for (String row : List.of("before", "across", "after")) {
            assertEquals(row, "kept", store.get(row, reader));
        }
        awaitAnnouncedLeader(members);
    }

    private Server startAnnouncing(String... clusterFlags) throws Exception {
        List<String> flags = new ArrayList<>(List.of(clusterFlags));
        flags.addAll(List.of("--tephra-zookeeper", registry.address()));
        flags.addAll(List.of("--tephra-host", "localhost"));
        return Server.start(harness, flags.toArray(String[]::new));
    }

    private void assertIsDiscovered(Server server) throws Exception {
        Harness.await("the announcement", () -> isAnnouncedAlone(server));
        store.commit(registry.connect(), "row", "found");
        Transaction reader = Clients.snapshot(Clients.connect(server.tephraPort()));
        assertEquals("found", store.get("row", reader));
    }

    private boolean isAnnouncedAlone(Server server) {
        return registry.announced().equals(List.of("localhost:" + server.tephraPort()));
    }

    /** Waits until exactly one member is announced, and checks that it is the leader. */
    private Server awaitAnnouncedLeader(List<Server> members) throws Exception {
        Harness.await("one announcement", () -> members.stream().anyMatch(this::isAnnouncedAlone));
        Server announced = members.stream().filter(this::isAnnouncedAlone).findAny().orElseThrow();
        List<String> leaders =
                voters(announced).stream()
                        .filter(voter -> voter.get("leads").getAsBoolean())
                        .map(voter -> voter.get("client").getAsString())
                        .toList();
        assertEquals(List.of(announced.address()), leaders);
        return announced;
    }

    private static List<JsonObject> voters(Server server) throws Exception {
        List<JsonObject> voters = new ArrayList<>();
        for (JsonElement member : server.query("cluster", "status").getAsJsonArray("members")) {
            if (member.getAsJsonObject().get("role").getAsString().equals("voter")) {
                voters.add(member.getAsJsonObject());
            }
        }
        return voters;
    }
}
