package seriatim.bench;

import redis.clients.jedis.BuilderFactory;
import redis.clients.jedis.Connection;
import redis.clients.jedis.ConnectionPoolConfig;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisClientConfig;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.RedisClient;

import seriatim.Chain;
import seriatim.Client;
import seriatim.TableTransaction;
import seriatim.Tables;

import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.LongStream;

/**
 * {@code bench SIDE ADDRESS CALLERS WARMUP_SECS SECS}: see perf/cells/clients.py. Each caller is a
 * thread.
 */
public final class Bench {
    private static final int ACCOUNTS = 100_000;
    private static final JedisClientConfig REDIS =
            DefaultJedisClientConfig.builder().timeoutMillis(10_000).build();

    private final int callers;
    private final long warmup;
    private final long duration;

    private Bench(String[] arguments) {
        callers = Integer.parseInt(arguments[2]);
        warmup = (long) (Double.parseDouble(arguments[3]) * 1e9);
        duration = (long) (Double.parseDouble(arguments[4]) * 1e9);
    }

    /** Prints the rate and the latencies as one line of JSON. */
    public static void main(String[] arguments) throws InterruptedException, ExecutionException {
        if (arguments.length != 5
                || !List.of("run", "chain", "redis", "transfer", "watch").contains(arguments[0])) {
            System.err.println(
                    "usage: bench run|chain|redis|transfer|watch ADDRESS CALLERS WARMUP_SECS SECS");
            System.exit(2);
        }
        Bench bench = new Bench(arguments);
        if (arguments[0].equals("redis")) {
            bench.redis(arguments[1]);
        } else if (arguments[0].equals("transfer")) {
            bench.transfer(arguments[1]);
        } else if (arguments[0].equals("watch")) {
            bench.watch(arguments[1]);
        } else {
            bench.seriatim(arguments[1], arguments[0].equals("chain"));
        }
    }

    private void seriatim(String address, boolean chained)
            throws InterruptedException, ExecutionException {
        try (Client client = Client.connect(address)) {
            measure(start -> {
                if (!chained) {
                    return loop(start, key -> client.run(tx -> tx.write(key)));
                }
                try (Chain chain = client.chain()) {
                    return loop(start, key -> chain.run(tx -> tx.write(key)));
                }
            });
        }
    }

    private void redis(String address) throws InterruptedException, ExecutionException {
        ConnectionPoolConfig pool = new ConnectionPoolConfig();
        pool.setMaxTotal(callers);
        pool.setMaxIdle(callers);
        byte[] value = {'1'};
        try (RedisClient redis =
                RedisClient.builder()
                        .hostAndPort(HostAndPort.from(address))
                        .poolConfig(pool)
                        .clientConfig(REDIS)
                        .build()) {
            measure(start -> loop(start, key -> redis.set(key, value)));
        }
    }

    private void transfer(String address) throws InterruptedException, ExecutionException {
        try (Tables db = Tables.open(address)) {
            measure(start ->
                    loop(
                            start,
                            _ -> {
                                String[] keys = twoAccounts();
                                db.run(tx -> move(tx, keys));
                            }));
        }
    }

    private void watch(String address) throws InterruptedException, ExecutionException {
        measure(start -> {
            try (Connection redis = new Connection(HostAndPort.from(address), REDIS)) {
                return loop(start, _ -> move(redis, twoAccounts()));
            }
        });
    }

    private static TableTransaction move(TableTransaction tx, String[] keys) {
        List<Optional<String>> had = tx.getMany("accounts", keys);
        tx.put("accounts", keys[0], plus(had.get(0).orElseThrow(), -1));
        return tx.put("accounts", keys[1], plus(had.get(1).orElseThrow(), 1));
    }

    /** Pipelined on the connection, so that an attempt takes only two round trips. */
    private static void move(Connection redis, String[] keys) {
        do {
            redis.sendCommand(Command.WATCH, keys);
            redis.sendCommand(Command.MGET, keys);
            List<String> had = BuilderFactory.STRING_LIST.build(redis.getMany(2).get(1));
            redis.sendCommand(Command.MULTI);
            redis.sendCommand(
                    Command.MSET, keys[0], plus(had.get(0), -1), keys[1], plus(had.get(1), 1));
            redis.sendCommand(Command.EXEC);
            redis.getMany(2);
        } while (redis.getOne() == null);
    }

    private static String[] twoAccounts() {
        int payer = ThreadLocalRandom.current().nextInt(ACCOUNTS);
        int payee = (payer + ThreadLocalRandom.current().nextInt(1, ACCOUNTS)) % ACCOUNTS;
        return new String[] {"account:" + payer, "account:" + payee};
    }

    private static String plus(String balance, long amount) {
        return Long.toString(Long.parseLong(balance) + amount);
    }

    /** Returns the latencies of the operations that ended in the measured time. */
    private long[] loop(long start, Consumer<byte[]> operation) {
        LongStream.Builder latencies = LongStream.builder();
        long caller = ThreadLocalRandom.current().nextLong();
        long before = System.nanoTime();
        for (long number = 0; before - start < duration; number++) {
            operation.accept(ByteBuffer.allocate(16).putLong(caller).putLong(number).array());
            long after = System.nanoTime();
            if (after - start >= 0 && after - start < duration) {
                latencies.add(after - before);
            }
            before = after;
        }
        return latencies.build().toArray();
    }

    private void measure(Function<Long, long[]> caller)
            throws InterruptedException, ExecutionException {
        long start = System.nanoTime() + warmup;
        Callable<long[]> task = () -> caller.apply(start);
        ExecutorService threads = Executors.newFixedThreadPool(callers);
        LongStream.Builder all = LongStream.builder();
        try {
            for (Future<long[]> result : threads.invokeAll(Collections.nCopies(callers, task))) {
                Arrays.stream(result.get()).forEach(all);
            }
        } finally {
            threads.shutdown();
        }
        long[] sorted = all.build().sorted().toArray();
        System.out.printf(
                Locale.ROOT,
                "{\"per_second\":%.0f,\"p50_us\":%.1f,\"p99_us\":%.1f}%n",
                sorted.length * 1e9 / duration,
                sorted[sorted.length / 2] / 1e3,
                sorted[(int) (sorted.length * 0.99)] / 1e3);
    }
}
