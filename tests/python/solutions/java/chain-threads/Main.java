import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;

/**
 * Chain replication with one thread each for the master, the predecessor and the successor.
 *
 * <p>The log holds updates and snapshots, which travel down as lines. A server greets a predecessor with the
 * length and the entries of its log. Each later line upwards is the number of entries that the tail has. The
 * monitor guards all state.
 */
public final class Main {
    private static final InetAddress HOST = InetAddress.getLoopbackAddress();
    private static final int PEER_PORT = 20000;

    private final List<String> log = new ArrayList<>();
    private final Map<String, String> playlist = new HashMap<>();
    private final Queue<Integer> owed = new ArrayDeque<>();
    private Link master;
    private Link predecessor;
    private Link successor;
    private int sent;
    private int acknowledged;
    private boolean hasJoined;
    private boolean isTail;
    private String crashPoint = "";
    private boolean exitsAfterSending;

    public static void main(String[] arguments) throws IOException, InterruptedException {
        new Main().run(Integer.parseInt(arguments[0]), Integer.parseInt(arguments[1]));
    }

    private void run(int id, int port) throws IOException, InterruptedException {
        new Thread(() -> followSuccessors(id)).start();
        synchronized (this) {
            while (!hasJoined) {
                wait();
            }
        }
        ServerSocket peers = new ServerSocket(PEER_PORT + id, 16, HOST);
        try (ServerSocket listener = new ServerSocket(port, 16, HOST)) {
            Link link = new Link(listener.accept());
            synchronized (this) {
                master = link;
            }
            new Thread(() -> servePredecessors(peers)).start();
            while (true) {
                obey(link.readLine());
            }
        }
    }

    /** Serves one at a time, so a greeting includes all that the previous one sent, and nothing arrives twice. */
    private void servePredecessors(ServerSocket peers) {
        while (true) {
            try (Socket socket = peers.accept()) {
                Link link = new Link(socket);
                greet(link);
                while (true) {
                    append(link.readLine());
                }
            } catch (IOException crashed) {
                synchronized (this) {
                    predecessor = null;
                    notifyAll();
                }
            }
        }
    }

    /** Ids are never reused, so each lower id is tried once. */
    private void followSuccessors(int id) {
        for (int other = id - 1; other >= 0; other--) {
            try (Socket socket = new Socket(HOST, PEER_PORT + other)) {
                Link link = new Link(socket);
                List<String> entries = new ArrayList<>();
                for (int left = link.readNumber(); left > 0; left--) {
                    entries.add(link.readLine());
                }
                attach(link, entries, link.readNumber());
                while (true) {
                    acknowledge(link.readNumber());
                }
            } catch (IOException crashed) {
                synchronized (this) {
                    successor = null;
                }
            }
        }
        synchronized (this) {
            isTail = true;
            hasJoined = true;
            notifyAll();
            forward();
        }
    }

    private synchronized void obey(String line) throws InterruptedException {
        String[] words = line.split(" ");
        switch (words[0]) {
            case "get" -> master.send("resp " + playlist.getOrDefault(words[1], "NONE"));
            case "crash" -> Runtime.getRuntime().halt(0);
            case "crashAfterReceiving", "crashAfterSending" -> crashPoint = words[0];
            default -> {
                // This server is the head now, but the last entries of the dead head come first.
                while (predecessor != null) {
                    wait();
                }
                if (!line.equals("snapshot")) {
                    owed.add(log.size());
                }
                append(words[0].equals("delete") ? "delete " + words[1] : line);
            }
        }
    }

    private synchronized void greet(Link link) {
        predecessor = link;
        List<String> lines = new ArrayList<>(log);
        lines.add(0, Integer.toString(log.size()));
        lines.add(Integer.toString(acknowledged));
        link.send(String.join("\n", lines));
    }

    private synchronized void attach(Link link, List<String> entries, int count) {
        if (!hasJoined) {
            entries.forEach(this::apply);
            hasJoined = true;
            notifyAll();
        }
        successor = link;
        sent = entries.size();
        acknowledge(count);
        forward();
    }

    private synchronized void append(String entry) {
        if (crashPoint.equals("crashAfterReceiving")) {
            Runtime.getRuntime().halt(0);
        }
        exitsAfterSending = crashPoint.equals("crashAfterSending");
        apply(entry);
        if (entry.equals("snapshot")) {
            master.send("snapshot " + render(log) + render(log.subList(0, acknowledged)));
        }
        forward();
    }

    private synchronized void apply(String entry) {
        log.add(entry);
        String[] words = entry.split(" ");
        if (words[0].equals("add")) {
            playlist.put(words[1], words[2]);
        } else if (words[0].equals("delete")) {
            playlist.remove(words[1]);
        }
    }

    private synchronized void forward() {
        if (isTail) {
            acknowledge(log.size());
        } else if (successor == null) {
            return;
        } else if (sent < log.size()) {
            successor.send(String.join("\n", log.subList(sent, log.size())));
            sent = log.size();
        }
        if (exitsAfterSending) {
            Runtime.getRuntime().halt(0);
        }
    }

    private synchronized void acknowledge(int count) {
        if (count <= acknowledged) {
            return;
        }
        acknowledged = count;
        if (predecessor != null) {
            predecessor.send(Integer.toString(count));
        }
        while (!owed.isEmpty() && owed.peek() < count) {
            owed.remove();
            master.send("ack commit");
        }
    }

    private static String render(List<String> entries) {
        StringBuilder text = new StringBuilder("<");
        for (String entry : entries) {
            if (!entry.equals("snapshot")) {
                text.append('<').append(entry.replace(' ', ':')).append('>');
            }
        }
        return text.append('>').toString();
    }
}
