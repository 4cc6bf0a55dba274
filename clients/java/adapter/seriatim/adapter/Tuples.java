package seriatim.adapter;

import seriatim.Tuple;

import java.math.BigInteger;
import java.util.List;
import java.util.Map;
import java.util.UUID;

/** Converts tuples from and to the driver's JSON, and performs the steps about tuples alone. */
final class Tuples {
    private Tuples() {}

    static Map<String, Object> pack(Step step) {
        return Map.of(
                "packed",
                Results.map(step.list("tuples"), json -> Results.digits(parse(json).pack())));
    }

    static Map<String, Object> unpack(Step step) {
        return Map.of(
                "tuples",
                Results.map(
                        step.texts("packed"),
                        digits -> format(Tuple.unpack(Step.decode("hex:" + digits)))));
    }

    static Tuple parse(Object json) {
        return Tuple.from(Results.map((List<?>) json, Tuples::parseElement));
    }

    private static Object parseElement(Object json) {
        if (json instanceof List) {
            return parse(json);
        }
        if (!(json instanceof Map<?, ?> map)) {
            return json;
        }
        Map.Entry<?, ?> field = map.entrySet().iterator().next();
        String text = (String) field.getValue();
        return switch ((String) field.getKey()) {
            case "int" -> new BigInteger(text);
            case "bytes" -> Step.decode("hex:" + text);
            case "uuid" ->
                    new UUID(
                            Long.parseUnsignedLong(text, 0, 16, 16),
                            Long.parseUnsignedLong(text, 16, 32, 16));
            case "f32" -> Float.intBitsToFloat(Integer.parseUnsignedInt(text, 16));
            case "f64" -> Double.longBitsToDouble(Long.parseUnsignedLong(text, 16));
            default -> throw new UnsupportedOperationException(field.toString());
        };
    }

    static List<Object> format(Tuple tuple) {
        return Results.map(tuple.toList(), Tuples::formatElement);
    }

    private static Object formatElement(Object element) {
        if (element instanceof Tuple tuple) {
            return format(tuple);
        }
        if (element instanceof Long || element instanceof BigInteger) {
            return Map.of("int", element.toString());
        }
        if (element instanceof byte[] array) {
            return Map.of("bytes", Results.digits(array));
        }
        if (element instanceof UUID) {
            return Map.of("uuid", element.toString().replace("-", ""));
        }
        if (element instanceof Float f) {
            return Map.of("f32", String.format("%08x", Float.floatToRawIntBits(f)));
        }
        if (element instanceof Double d) {
            long bits = Double.doubleToRawLongBits(d);
            return Map.of("f64", String.format("%016x", bits));
        }
        return element;
    }
}
