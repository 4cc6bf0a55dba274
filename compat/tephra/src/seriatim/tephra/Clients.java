package seriatim.tephra;

import org.apache.hadoop.conf.Configuration;
import org.apache.tephra.Transaction;
import org.apache.tephra.TransactionSystemClient;
import org.apache.tephra.TxConstants;
import org.apache.tephra.distributed.PooledClientProvider;
import org.apache.tephra.distributed.TransactionServiceClient;

/** Tephra's client, constructed without Guice. */
final class Clients {
    private Clients() {}

    /** Settings without an address. Retries span 41 s instead of 34 s, in smaller steps. */
    static Configuration settings() {
        var settings = new Configuration(false);
        settings.setInt(TxConstants.Service.CFG_DATA_TX_CLIENT_BACKOFF_INITIAL, 10);
        settings.setInt(TxConstants.Service.CFG_DATA_TX_CLIENT_BACKOFF_FACTOR, 2);
        return settings;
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
