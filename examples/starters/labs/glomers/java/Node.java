import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Consumer;

/**
 * Messages to and from the tester: one JSON object per line on standard input and output.
 *
 * <p>Sending does not wait for the receiver. Messages between nodes may be delayed, reordered or lost, and
 * are not sent again. Print debug output to standard error only. Json.java lists the types of values.
 */
final class Node {
    static final class Message {
        final String src;
        final Map<String, Object> body;

        private Message(String src, Map<String, Object> body) {
            this.src = src;
            this.body = body;
        }
    }

    // Error codes.
    static final long TIMEOUT = 0;
    static final long NOT_SUPPORTED = 10;

    // `init` sets both before any handler runs.
    String id;
    List<String> nodeIds;

    private final Map<String, Consumer<Message>> handlers = new HashMap<>();
    private final Map<Long, Consumer<Map<String, Object>>> calls = new HashMap<>();
    private long lastMsgId;

    Node() {
        handle("init", request -> {
            id = Json.cast(request.body.get("node_id"));
            nodeIds = Json.cast(request.body.get("node_ids"));
            reply(request, Map.of());
        });
    }

    void handle(String type, Consumer<Message> handler) {
        handlers.put(type, handler);
    }

    void send(String dest, Map<String, ?> body) {
        System.out.println(Json.write(Map.of("src", id, "dest", dest, "body", body)));
    }

    /** The reply's type is the request's type plus "_ok", unless the fields have a type. */
    void reply(Message request, Map<String, ?> fields) {
        Map<String, Object> body = new HashMap<>(fields);
        body.putIfAbsent("type", request.body.get("type") + "_ok");
        body.put("in_reply_to", request.body.get("msg_id"));
        send(request.src, body);
    }

    /**
     * Calls onReply exactly once: with the reply, or after the given time with an error of code TIMEOUT. A
     * request that has timed out may still take effect.
     */
    void rpc(String dest, Map<String, ?> fields, long millis, Consumer<Map<String, Object>> onReply) {
        long msgId = ++lastMsgId;
        calls.put(msgId, onReply);
        Map<String, Object> body = new HashMap<>(fields);
        body.put("msg_id", msgId);
        send(dest, body);
        Loop.after(millis, () -> finish(msgId, Map.of("type", "error", "code", TIMEOUT)));
    }

    /** Handles messages until standard input ends. */
    void run() throws InterruptedException {
        Thread reader = new Thread(() -> {
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
            input.lines().forEach(line -> Loop.post(() -> dispatch(line)));
            Loop.post(() -> System.exit(0));
        });
        reader.setDaemon(true);
        reader.start();
        Loop.run();
    }

    private void dispatch(String line) {
        Map<String, Object> fields = Json.cast(Json.parse(line));
        Message message = new Message(Json.cast(fields.get("src")), Json.cast(fields.get("body")));
        String type = Json.cast(message.body.get("type"));
        if (message.body.containsKey("in_reply_to")) {
            finish(Json.cast(message.body.get("in_reply_to")), message.body);
        } else if (handlers.containsKey(type)) {
            handlers.get(type).accept(message);
        } else {
            reply(message, Map.of("type", "error", "code", NOT_SUPPORTED, "text", "no handler for " + type));
        }
    }

    private void finish(Long msgId, Map<String, Object> body) {
        Consumer<Map<String, Object>> onReply = calls.remove(msgId);
        if (onReply != null) {
            onReply.accept(body);
        }
    }
}
