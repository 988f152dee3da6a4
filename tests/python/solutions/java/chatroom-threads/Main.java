import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.TreeSet;

/**
 * A chat server with a reader thread and a writer thread per peer.
 *
 * <p>A peer is alive while its connection is open. No thread holds both locks at once.
 */
public final class Main {
    private static final int PEER_PORT = 3000;
    private static final int PING_MS = 500;
    private static final int DIAL_MS = 1000;

    private final int id;
    private final List<String> log = new ArrayList<>();
    private final Map<Integer, Link> peers = new HashMap<>();

    private Main(int id) {
        this.id = id;
    }

    public static void main(String[] arguments) throws IOException {
        Main server = new Main(Integer.parseInt(arguments[0]));
        Link.listen(PEER_PORT + server.id, server::servePeer);
        Link.listen(Integer.parseInt(arguments[2]), server::serveMaster);
        new Thread(server::dial).start();
        while (true) {
            sleep(PING_MS);
            server.sendToAll("ping " + server.id);
        }
    }

    private void record(String message) {
        synchronized (log) {
            log.add(message);
        }
    }

    private String messages() {
        synchronized (log) {
            return String.join(",", log);
        }
    }

    private void sendToAll(String line) {
        synchronized (peers) {
            for (Link link : peers.values()) {
                link.send(line);
            }
        }
    }

    private void broadcast(String message) {
        record(message);
        sendToAll("msg " + id + " " + message);
    }

    private String alive() {
        TreeSet<Integer> ids = new TreeSet<>(List.of(id));
        synchronized (peers) {
            ids.addAll(peers.keySet());
        }
        StringJoiner names = new StringJoiner(",");
        for (Integer peer : ids) {
            names.add(peer.toString());
        }
        return names.toString();
    }

    private void serveMaster(Link master) {
        for (String line = master.readLine(); line != null; line = master.readLine()) {
            String[] words = line.split(" ", 2);
            switch (words[0]) {
                case "broadcast" -> broadcast(words[1]);
                case "get" -> master.send("messages " + messages());
                case "alive" -> master.send("alive " + alive());
                case "crash" -> Runtime.getRuntime().halt(0);
                default -> System.err.println("unknown command: " + line);
            }
        }
    }

    private void servePeer(Link link) {
        link.send("ping " + id);
        String greeting = link.readLine();
        if (greeting == null) {
            return;
        }
        int peer = Integer.parseInt(greeting.split(" ")[1]);
        synchronized (peers) {
            peers.put(peer, link);
        }
        for (String line = link.readLine(); line != null; line = link.readLine()) {
            if (line.startsWith("msg ")) {
                record(line.split(" ", 3)[2]);
            }
        }
        synchronized (peers) {
            // A restarted peer may already have a new connection.
            peers.remove(peer, link);
        }
    }

    private void dial() {
        Thread[] readers = new Thread[id];
        while (true) {
            for (int peer = 0; peer < id; peer++) {
                if (readers[peer] != null && readers[peer].isAlive()) {
                    continue;
                }
                Link link = Link.connect(PEER_PORT + peer);
                if (link != null) {
                    readers[peer] = new Thread(() -> servePeer(link));
                    readers[peer].start();
                }
            }
            sleep(DIAL_MS);
        }
    }

    private static void sleep(int milliseconds) {
        try {
            Thread.sleep(milliseconds);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }
}
