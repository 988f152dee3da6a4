import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;

/**
 * Messages between the processes of a lab, addressed by id. A message is one line of text.
 *
 * <p>Process id listens on port 20000 + id and dials every smaller id, so each pair shares one connection.
 * A peer is up while that connection is open. The guarantees are:
 *
 * <ul>
 *   <li>Sending never blocks. A message to a peer that is not up is dropped.
 *   <li>While a peer stays up, messages arrive whole, once and in order.
 *   <li>When a peer goes down, the last messages in either direction may be lost. They are not sent again.
 *   <li>A peer that exits is reported down after its last message. A reset connection is reported down too.
 *   <li>A peer that starts, restarts or becomes reachable is up within 0.1 s plus one round trip.
 *   <li>A paused or partitioned peer stays up, and its messages arrive late. Only a timeout can detect that.
 *   <li>A message to your own id arrives like any other, after the current event has been handled.
 * </ul>
 */
final class Peers implements Connection.Handler {
    interface Handler {
        void onMessage(int sender, String message);

        void onPeerUp(int peer);

        void onPeerDown(int peer);
    }

    private static final int BASE_PORT = 20000;
    private static final int UNKNOWN = -1;

    private final int ownId;
    private final Handler handler;
    private final Map<Integer, Connection> connections = new TreeMap<>();
    private final Map<Connection, Integer> ids = new HashMap<>(); // UNKNOWN until the other end says hello

    Peers(int ownId, Handler handler) throws IOException {
        this.ownId = ownId;
        this.handler = handler;
        Connection.listen(BASE_PORT + ownId, this);
        for (int peer = 0; peer < ownId; peer++) {
            Connection.dial(BASE_PORT + peer, this);
        }
    }

    /** Queues a message, or drops it if the peer is not up. */
    void send(int to, String message) {
        if (to == ownId) {
            Loop.post(() -> handler.onMessage(to, message));
        } else if (connections.containsKey(to)) {
            connections.get(to).send(message);
        }
    }

    /** The peers that are up, in ascending order, without this process. */
    List<Integer> up() {
        return new ArrayList<>(connections.keySet());
    }

    @Override
    public void onOpen(Connection connection) {
        ids.put(connection, UNKNOWN);
        connection.send("hello " + ownId);
    }

    @Override
    public void onLine(Connection connection, String line) {
        Integer known = ids.get(connection);
        if (known == null) {
            return; // A newer connection has replaced this one.
        }
        if (known != UNKNOWN) {
            handler.onMessage(known, line);
        } else if (line.matches("hello \\d{1,9}")) {
            int peer = Integer.parseInt(line.substring("hello ".length()));
            if (connections.containsKey(peer)) { // The peer has reconnected before its old connection closed.
                onClose(connections.get(peer));
            }
            ids.put(connection, peer);
            connections.put(peer, connection);
            handler.onPeerUp(peer);
        } else {
            onClose(connection);
        }
    }

    @Override
    public void onClose(Connection connection) {
        connection.close();
        Integer peer = ids.remove(connection);
        if (peer != null && peer != UNKNOWN) {
            connections.remove(peer);
            handler.onPeerDown(peer);
        }
    }
}
