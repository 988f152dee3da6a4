import java.util.Map;

/**
 * A node for the Gossip Glomers. It solves challenge 1; see "Challenges" in ASSIGNMENT.md for the others.
 *
 * <p>Node.java sends messages, and Loop.java has timers. Handlers run one at a time and must not block.
 */
final class Main {
    public static void main(String[] args) throws InterruptedException {
        Node node = new Node();
        node.handle("echo", request -> node.reply(request, Map.of("echo", request.body.get("echo"))));
        // TODO (challenge 2): Handle `generate`. "Messages" in ASSIGNMENT.md lists the fields.
        // TODO (challenge 3): Handle `topology`, `broadcast` and `read`. Reach other nodes with `node.rpc`.
        // TODO (challenges 4 to 6): `node.rpc` also reaches the stores `seq-kv` and `lin-kv`.
        node.run();
    }
}
