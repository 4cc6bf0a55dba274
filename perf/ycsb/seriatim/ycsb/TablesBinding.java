package seriatim.ycsb;

import seriatim.SeriatimException;
import seriatim.TableEntry;
import seriatim.Tables;

import site.ycsb.ByteArrayByteIterator;
import site.ycsb.ByteIterator;
import site.ycsb.DB;
import site.ycsb.Status;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.Vector;
import java.util.function.Supplier;

/**
 * YCSB on the table servers in the property {@code address}. Each operation is a transaction. A
 * record is one value, so an update reads it and writes it back.
 */
public final class TablesBinding extends DB {
    /**
     * YCSB makes a binding for each thread. They share a client, as an application's threads do.
     */
    private static Tables db;

    private static int users;

    @Override
    public void init() {
        synchronized (TablesBinding.class) {
            if (users == 0) {
                db = Tables.open(getProperties().getProperty("address"));
            }
            users++;
        }
    }

    @Override
    public void cleanup() {
        synchronized (TablesBinding.class) {
            if (--users == 0) {
                db.close();
            }
        }
    }

    @Override
    public Status read(
            String table, String key, Set<String> fields, Map<String, ByteIterator> result) {
        return status(() -> {
            Optional<byte[]> record = db.getBytes(table, key);
            record.ifPresent(bytes -> result.putAll(decode(bytes, fields)));
            return record.isPresent();
        });
    }

    @Override
    public Status scan(
            String table,
            String start,
            int count,
            Set<String> fields,
            Vector<HashMap<String, ByteIterator>> result) {
        return status(() -> {
            List<TableEntry> found =
                    db.run(tx -> tx.scan(table).start(start).limit(count).stream().toList());
            found.forEach(entry -> result.add(decode(entry.valueBytes(), fields)));
            return !found.isEmpty() && found.get(0).key().equals(start);
        });
    }

    @Override
    public Status update(String table, String key, Map<String, ByteIterator> values) {
        byte[] changed = encode(values); // An iterator can be read only once, and run may retry.
        return status(() ->
                db.run(tx -> {
                    Optional<byte[]> old = tx.getBytes(table, key);
                    old.ifPresent(bytes -> tx.put(table, key, merge(bytes, changed)));
                    return old.isPresent();
                }));
    }

    @Override
    public Status insert(String table, String key, Map<String, ByteIterator> values) {
        byte[] record = encode(values);
        return status(() -> db.run(tx -> tx.put(table, key, record)) != null);
    }

    @Override
    public Status delete(String table, String key) {
        return status(() -> db.run(tx -> tx.delete(table, key)) != null);
    }

    private static Status status(Supplier<Boolean> found) {
        try {
            return found.get() ? Status.OK : Status.NOT_FOUND;
        } catch (SeriatimException e) {
            e.printStackTrace();
            return Status.ERROR;
        }
    }

    private static byte[] merge(byte[] old, byte[] changed) {
        Map<String, ByteIterator> record = decode(old, null);
        record.putAll(decode(changed, null));
        return encode(record);
    }

    /** Names and values in turn, each after its length. */
    private static byte[] encode(Map<String, ByteIterator> record) {
        List<byte[]> parts = new ArrayList<>();
        record.forEach((name, value) -> {
            parts.add(name.getBytes(StandardCharsets.UTF_8));
            parts.add(value.toArray());
        });
        ByteBuffer out =
                ByteBuffer.allocate(parts.stream().mapToInt(part -> 4 + part.length).sum());
        parts.forEach(part -> out.putInt(part.length).put(part));
        return out.array();
    }

    /** {@code fields} is null for all. */
    private static HashMap<String, ByteIterator> decode(byte[] bytes, Set<String> fields) {
        HashMap<String, ByteIterator> record = new HashMap<>();
        ByteBuffer in = ByteBuffer.wrap(bytes);
        while (in.hasRemaining()) {
            record.put(
                    new String(part(in), StandardCharsets.UTF_8),
                    new ByteArrayByteIterator(part(in)));
        }
        if (fields != null) {
            record.keySet().retainAll(fields);
        }
        return record;
    }

    private static byte[] part(ByteBuffer in) {
        byte[] part = new byte[in.getInt()];
        in.get(part);
        return part;
    }
}
