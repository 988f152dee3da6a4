import java.io.IOException;
import java.util.HashMap;
import java.util.Map;

/**
 * One server of the chain replication lab: {@code process <id> <port>}.
 *
 * <p>Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
 * ASSIGNMENT.md. Peers.java explains how to send messages and what it guarantees. Handlers run one at a
 * time and must not block.
 */
final class Main implements Peers.Handler {
    private final int id;
    private final Map<String, String> playlist = new HashMap<>();
    private String crashPoint; // the name of the master's command, or null
    private final Peers peers;
    private final Master master;

    public static void main(String[] args) throws IOException, InterruptedException {
        if (args.length != 2) {
            System.err.println("usage: process <id> <port>");
            System.exit(2);
        }
        new Main(Integer.parseInt(args[0]), Integer.parseInt(args[1]));
        Loop.run();
    }

    Main(int id, int port) throws IOException {
        this.id = id;
        peers = new Peers(id, this);
        master = new Master(port, this::onCommand);
        // TODO (promise 5): This server is the new head. Unless it is server 0, it needs the history
        // before it handles updates.
    }

    private void onCommand(String line) {
        String[] words = line.split(" ");
        switch (words[0]) {
            case "add":
                update(words[1], words[2]);
                break;
            case "delete":
                update(words[1], null);
                break;
            case "get":
                master.send("resp " + playlist.getOrDefault(words[1], "NONE"));
                break;
            case "snapshot":
                snapshot();
                break;
            case "crash":
                Connection.crash();
                break;
            case "crashAfterReceiving":
            case "crashAfterSending":
                // TODO (promise 8): Call `Connection.crash()` at the next update or snapshot. Messages
                // that you have sent by then still arrive.
                crashPoint = words[0];
                break;
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("server " + id + ": unknown command " + line);
        }
    }

    /** Adds the song, or deletes it if the URL is null. */
    private void update(String song, String url) {
        // TODO (promises 1 and 7): Apply the update and pass it to the successor with `peers.send`.
        // Answer `ack commit` once the tail has it.
    }

    private void snapshot() {
        // TODO ("What a server does"): Answer `snapshot <RECEIVED><ACKNOWLEDGED>`, and pass the command
        // down the chain.
        master.send("snapshot <><>"); // placeholder
    }

    @Override
    public void onMessage(int sender, String message) {
        // TODO (promises 1, 5 and 7): Handle updates and snapshots from the predecessor, and
        // acknowledgements and the history from the successor.
    }

    @Override
    public void onPeerUp(int peer) {
        // TODO (promise 5): The successor is the next smaller id in `peers.up()`, and the predecessor the
        // next larger one. A new server sees the others come up one by one, in any order.
    }

    @Override
    public void onPeerDown(int peer) {
        // TODO (promises 2, 3 and 4): In this lab, the peer has crashed. Repair the chain.
    }
}
