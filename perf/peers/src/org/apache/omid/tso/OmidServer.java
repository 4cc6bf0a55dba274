package org.apache.omid.tso;

import com.google.inject.AbstractModule;
import com.google.inject.Guice;
import com.google.inject.Provides;
import com.google.inject.Singleton;
import com.google.inject.name.Names;
import com.google.inject.util.Modules;

import io.netty.bootstrap.ServerBootstrap;
import io.netty.channel.group.DefaultChannelGroup;
import io.netty.util.concurrent.GlobalEventExecutor;

import org.apache.omid.metrics.MetricsRegistry;

import java.lang.reflect.Field;

/**
 * Omid's TSO server on loopback, with a null commit table and timestamps in memory: it stores
 * nothing.
 *
 * <p>Omid's own launcher listens on every interface, and looks for the route to a public address to
 * name itself. No setting prevents the first, so this class is in Omid's package and replaces both.
 */
public final class OmidServer extends AbstractModule {
    private static final String HOST = "127.0.0.1";

    /** More slots than the load has keys, in 256 MiB. Omid's default takes 1.6 GB. */
    private static final int CONFLICT_MAP_SLOTS = 1 << 24;

    private final TSOServerConfig settings;

    private OmidServer(TSOServerConfig settings) {
        this.settings = settings;
    }

    /** Takes the port, and "low-latency" or "default". Runs until it is killed. */
    public static void main(String[] arguments) {
        var settings = new TSOServerConfig();
        settings.setPort(Integer.parseInt(arguments[0]));
        settings.setLowLatency("low-latency".equals(arguments[1]));
        settings.setConflictMapSize(CONFLICT_MAP_SLOTS);
        var modules = Modules.override(new TSOModule(settings)).with(new OmidServer(settings));
        Guice.createInjector(modules).getInstance(TSOServer.class).startAsync().awaitRunning();
    }

    @Override
    protected void configure() {
        install(new InMemoryTimestampStorageModule());
        install(new InMemoryCommitTableStorageModule());
        bind(MetricsRegistry.class).toInstance(settings.getMetrics());
        bind(String.class)
                .annotatedWith(Names.named(TSOServer.TSO_HOST_AND_PORT_KEY))
                .toInstance(HOST + ":" + settings.getPort());
    }

    @Provides
    @Singleton
    LeaseManagement lease(TSOChannelHandler handler, TSOStateManager state) {
        return new VoidLeaseManager(handler, state);
    }

    @Provides
    @Singleton
    TSOChannelHandler handler(RequestProcessor requests) throws ReflectiveOperationException {
        return new LoopbackHandler(settings, requests);
    }

    /** Omid's handler, changed only in the address that it binds. */
    private static final class LoopbackHandler extends TSOChannelHandler {
        private final ServerBootstrap listener;
        private final int port;

        LoopbackHandler(TSOServerConfig settings, RequestProcessor requests)
                throws ReflectiveOperationException {
            super(settings, requests, settings.getMetrics());
            Field bootstrap = TSOChannelHandler.class.getDeclaredField("bootstrap");
            bootstrap.setAccessible(true);
            listener = (ServerBootstrap) bootstrap.get(this);
            port = settings.getPort();
        }

        @Override
        void reconnect() {
            allChannels = new DefaultChannelGroup(GlobalEventExecutor.INSTANCE);
            listeningChannel = listener.bind(HOST, port).syncUninterruptibly().channel();
        }
    }
}
