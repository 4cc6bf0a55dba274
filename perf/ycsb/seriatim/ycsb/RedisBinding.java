package seriatim.ycsb;

import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Pipeline;
import redis.clients.jedis.Response;
import redis.clients.jedis.params.ZRangeParams;

import site.ycsb.ByteIterator;
import site.ycsb.DB;
import site.ycsb.Status;
import site.ycsb.StringByteIterator;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.Vector;

/**
 * YCSB on the Redis in the property {@code address}, with a connection for each thread. Maven
 * Central lacks YCSB's own binding. As there, a record is a hash, and a sorted set has the keys.
 * This one also pipelines inserts and scans, and scans in the order of the keys.
 */
public final class RedisBinding extends DB {
    private Jedis redis;

    @Override
    public void init() {
        redis =
                new Jedis(
                        HostAndPort.from(getProperties().getProperty("address")),
                        DefaultJedisClientConfig.builder().timeoutMillis(10_000).build());
    }

    @Override
    public void cleanup() {
        redis.close();
    }

    @Override
    public Status read(
            String table, String key, Set<String> fields, Map<String, ByteIterator> result) {
        result.putAll(select(redis.hgetAll(key), fields));
        return result.isEmpty() ? Status.NOT_FOUND : Status.OK;
    }

    @Override
    public Status scan(
            String table,
            String start,
            int count,
            Set<String> fields,
            Vector<HashMap<String, ByteIterator>> result) {
        List<String> keys =
                redis.zrange(
                        table, ZRangeParams.zrangeByLexParams("[" + start, "+").limit(0, count));
        List<Response<Map<String, String>>> records = new ArrayList<>();
        try (Pipeline pipeline = redis.pipelined()) {
            keys.forEach(key -> records.add(pipeline.hgetAll(key)));
        }
        records.forEach(record -> result.add(select(record.get(), fields)));
        return keys.indexOf(start) == 0 ? Status.OK : Status.NOT_FOUND;
    }

    @Override
    public Status update(String table, String key, Map<String, ByteIterator> values) {
        long newFields = redis.hset(key, StringByteIterator.getStringMap(values));
        return newFields == 0 ? Status.OK : Status.NOT_FOUND;
    }

    @Override
    public Status insert(String table, String key, Map<String, ByteIterator> values) {
        List<Response<Long>> replies;
        try (Pipeline pipeline = redis.pipelined()) {
            replies =
                    List.of(
                            pipeline.hset(key, StringByteIterator.getStringMap(values)),
                            pipeline.zadd(table, 0, key));
        }
        replies.forEach(Response::get); // throws if Redis has refused one
        return Status.OK;
    }

    @Override
    public Status delete(String table, String key) {
        redis.zrem(table, key);
        redis.del(key);
        return Status.OK;
    }

    private static HashMap<String, ByteIterator> select(
            Map<String, String> hash, Set<String> fields) {
        HashMap<String, ByteIterator> record = new HashMap<>();
        StringByteIterator.putAllAsByteIterators(record, hash);
        if (fields != null) {
            record.keySet().retainAll(fields);
        }
        return record;
    }
}
