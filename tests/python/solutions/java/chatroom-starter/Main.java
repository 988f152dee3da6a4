import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/** One server of the chat room, on the starter's event loop: {@code process <id> <n> <port>}. */
final class Main implements Connection.Handler {
    private static final long PING_MILLIS = 200;
    private static final long SILENCE_NANOS_MAX = 900_000_000;

    private final int id;
    private final List<String> log = new ArrayList<>();
    private final Connection[] peers;
    private final long[] heardAt;
    private final Master master;

    public static void main(String[] args) throws IOException, InterruptedException {
        new Main(Integer.parseInt(args[0]), Integer.parseInt(args[1]), Integer.parseInt(args[2]));
        Loop.run();
    }

    Main(int id, int n, int port) throws IOException {
        this.id = id;
        peers = new Connection[n];
        heardAt = new long[n];
        master = new Master(port, this::onCommand);
        Connection.listen(3000 + id, this);
        for (int peer = 0; peer < id; peer++) {
            Connection.dial(3000 + peer, this);
        }
        Loop.every(PING_MILLIS, () -> sendToAll("ping " + id));
    }

    private void onCommand(String line) {
        String[] words = line.split(" ", 2);
        if (words[0].equals("get")) {
            master.send("messages " + String.join(",", log));
        } else if (words[0].equals("alive")) {
            List<String> ids = new ArrayList<>();
            for (int peer = 0; peer < peers.length; peer++) {
                if (peer == id || peers[peer] != null && System.nanoTime() - heardAt[peer] < SILENCE_NANOS_MAX) {
                    ids.add(String.valueOf(peer));
                }
            }
            master.send("alive " + String.join(",", ids));
        } else if (words[0].equals("broadcast")) {
            String text = words.length > 1 ? words[1] : "";
            log.add(text);
            sendToAll("msg " + id + " " + text);
        } else if (words[0].equals("crash")) {
            Connection.crash();
        }
    }

    private void sendToAll(String line) {
        for (Connection peer : peers) {
            if (peer != null) {
                peer.send(line);
            }
        }
    }

    @Override
    public void onOpen(Connection connection) {
        connection.send("ping " + id);
    }

    @Override
    public void onLine(Connection connection, String line) {
        String[] words = line.split(" ", 3);
        int sender = Integer.parseInt(words[1]);
        peers[sender] = connection;
        heardAt[sender] = System.nanoTime();
        if (words[0].equals("msg")) {
            log.add(words[2]);
        }
    }

    @Override
    public void onClose(Connection connection) {
        for (int peer = 0; peer < peers.length; peer++) {
            if (peers[peer] == connection) {
                peers[peer] = null;
            }
        }
    }
}
