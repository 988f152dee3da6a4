import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;

/**
 * JSON, which Java's standard library lacks. A value is a {@code Map<String, Object>}, a
 * {@code List<Object>}, a String, a Long, a Double, a Boolean or null.
 */
final class Json {
    private final String text;
    private int position;

    private Json(String text) {
        this.text = text;
    }

    static Object parse(String text) {
        return new Json(text).value();
    }

    /** For example, {@code List<Long> values = Json.cast(body.get("values"))}. */
    @SuppressWarnings("unchecked")
    static <T> T cast(Object value) {
        return (T) value;
    }

    /** Also accepts other collections and numbers. The result is ASCII. */
    static String write(Object value) {
        if (value instanceof Map) {
            StringJoiner object = new StringJoiner(",", "{", "}");
            ((Map<?, ?>) value).forEach((key, item) -> object.add(quote(key.toString()) + ":" + write(item)));
            return object.toString();
        }
        if (value instanceof Collection) {
            StringJoiner array = new StringJoiner(",", "[", "]");
            ((Collection<?>) value).forEach(item -> array.add(write(item)));
            return array.toString();
        }
        if (value == null || value instanceof Number || value instanceof Boolean) {
            return String.valueOf(value);
        }
        return quote((String) value);
    }

    private static String quote(String string) {
        StringBuilder quoted = new StringBuilder("\"");
        for (char c : string.toCharArray()) {
            if (c < ' ' || c > '~' || c == '"' || c == '\\') {
                quoted.append(String.format("\\u%04x", (int) c));
            } else {
                quoted.append(c);
            }
        }
        return quoted.append('"').toString();
    }

    private Object value() {
        if (accept("{")) {
            Map<String, Object> object = new LinkedHashMap<>();
            while (hasItem("}", object.isEmpty())) {
                expect("\"");
                String key = restOfString();
                expect(":");
                object.put(key, value());
            }
            return object;
        }
        if (accept("[")) {
            List<Object> array = new ArrayList<>();
            while (hasItem("]", array.isEmpty())) {
                array.add(value());
            }
            return array;
        }
        if (accept("\"")) {
            return restOfString();
        }
        if (accept("true")) {
            return true;
        }
        if (accept("false")) {
            return false;
        }
        return accept("null") ? null : number();
    }

    private boolean hasItem(String end, boolean isFirst) {
        if (accept(end)) {
            return false;
        }
        if (!isFirst) {
            expect(",");
        }
        return true;
    }

    private Object number() {
        int start = position;
        while (position < text.length() && "+-.eE0123456789".indexOf(text.charAt(position)) >= 0) {
            position++;
        }
        String digits = text.substring(start, position);
        try {
            return Long.valueOf(digits);
        } catch (NumberFormatException notAnInteger) {
            return Double.valueOf(digits);
        }
    }

    private String restOfString() {
        StringBuilder string = new StringBuilder();
        for (char c = text.charAt(position++); c != '"'; c = text.charAt(position++)) {
            if (c != '\\') {
                string.append(c);
            } else if (text.charAt(position++) == 'u') {
                string.append((char) Integer.parseInt(text.substring(position, position + 4), 16));
                position += 4;
            } else {
                string.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(position - 1))));
            }
        }
        return string.toString();
    }

    private boolean accept(String token) {
        while (position < text.length() && Character.isWhitespace(text.charAt(position))) {
            position++;
        }
        boolean found = text.startsWith(token, position);
        position += found ? token.length() : 0;
        return found;
    }

    private void expect(String token) {
        if (!accept(token)) {
            throw new IllegalArgumentException("expected " + token + " at " + position + " in " + text);
        }
    }
}
