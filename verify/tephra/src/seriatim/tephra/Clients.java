package seriatim.tephra;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TxConstants;
import org.apache.tephra.distributed.PooledClientProvider;
import org.apache.tephra.distributed.TransactionServiceClient;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;

/** Tephra's client, constructed without Guice. */
final class Clients {
    private Clients() {}

    /** The settings that the handbook recommends, without an address. */
    static Configuration settings() {
        var settings = new Configuration(false);
        Pattern.compile("`(data\\.tx\\.client\\.[.\\w]+)` set to (\\w+)")
                .matcher(handbook())
                .results()
                .forEach(setting -> settings.set(setting.group(1), setting.group(2)));
        return settings;
    }

    /** The page about replacing Tephra, as one line. */
    static String handbook() {
        try {
            Path page = Path.of("../../docs/tephra.md");
            return Files.readString(page).replaceAll("\\s+", " ");
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    static Configuration settings(int port) {
        Configuration settings = settings();
        settings.set(TxConstants.Service.CFG_DATA_TX_BIND_ADDRESS, "127.0.0.1");
        settings.setInt(TxConstants.Service.CFG_DATA_TX_BIND_PORT, port);
        return settings;
    }

    /** Without a discovery service, the pool takes the address from the settings. */
    static PooledClientProvider pool(int port) {
        return new PooledClientProvider(settings(port), null);
    }

    static TransactionSystemClient connect(int port) {
        return new TransactionServiceClient(settings(), pool(port));
    }

    /** The server's current state, as the snapshot of a transaction that ends at once. */
    static Transaction snapshot(TransactionSystemClient client) {
        Transaction transaction = client.startShort();
        client.abort(transaction);
        return transaction;
    }
}
