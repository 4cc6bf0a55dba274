package seriatim.adapter;

import seriatim.Tuple;

import java.util.List;
import java.util.function.Consumer;
import java.util.function.Function;

/** A key of a table as the driver gives it, which picks the client's method for its type. */
final class Key {
    private final Object value;

    Key(Object json) {
        if (json instanceof List) {
            value = Tuples.parse(json);
        } else {
            value = ((String) json).startsWith("hex:") ? Step.decode((String) json) : json;
        }
    }

    /** A String, a byte[] or a Tuple. */
    Object value() {
        return value;
    }

    <T> T apply(Function<String, T> text, Function<byte[], T> bytes, Function<Tuple, T> tuple) {
        if (value instanceof String string) {
            return text.apply(string);
        }
        return value instanceof Tuple tuple2 ? tuple.apply(tuple2) : bytes.apply((byte[]) value);
    }

    void accept(Consumer<String> text, Consumer<byte[]> bytes, Consumer<Tuple> tuple) {
        if (value instanceof String string) {
            text.accept(string);
        } else if (value instanceof Tuple tuple2) {
            tuple.accept(tuple2);
        } else {
            bytes.accept((byte[]) value);
        }
    }
}
