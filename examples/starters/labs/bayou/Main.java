import java.io.IOException;
import java.util.Arrays;
import java.util.List;
import java.util.stream.Collectors;

/**
 * One server of the Bayou lab: {@code server <id> <port>}. The client is in Client.java.
 *
 * <p>Your work goes where the TODOs are. Their numbers refer to "What your programs promise" in
 * ASSIGNMENT.md. Peers.java explains how to send messages and what it guarantees. Handlers run one at a
 * time and must not block.
 */
final class Main implements Peers.Handler {
    private static final long TICK_MILLIS = 200;

    private final int id;
    private final Peers peers;
    private final Master master;

    public static void main(String[] args) throws IOException, InterruptedException {
        if (args.length != 3) {
            System.err.println("usage: server <id> <port>, or client <id> <port>");
            System.exit(2);
        }
        int id = Integer.parseInt(args[1]);
        int port = Integer.parseInt(args[2]);
        if (args[0].equals("client")) {
            new Client(id, port);
        } else {
            new Main(id, port);
        }
        Loop.run();
    }

    Main(int id, int port) throws IOException {
        this.id = id;
        peers = new Peers(id, this);
        master = new Master(port, this::onCommand);
        Loop.every(TICK_MILLIS, this::onTick);
    }

    private void onCommand(String line) {
        String[] words = line.split(" ");
        switch (words[0]) {
            case "createConn":
                ids(words).forEach(this::connect);
                break;
            case "breakConn":
                ids(words).forEach(this::disconnect);
                break;
            case "printLog":
                // TODO (promise 2): List the entries, committed ones first, separated by commas.
                master.send("log ");
                break;
            case "retire":
                retire();
                break;
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("server " + id + ": unknown command " + line);
        }
    }

    private void connect(int server) {
        // TODO (promises 1 and 6): Exchange writes with this server from now on. Tell it so, because only
        // one of the two gets the command. A server that joins needs a CREATE entry.
    }

    private void disconnect(int server) {
        // TODO (promise 6): Stop exchanging writes with this server, in both directions.
    }

    private void retire() {
        // TODO (promise 4): Log a RETIRE entry and hand over all writes, and the role of primary if this
        // server has it. Then exit with `Connection.crash()`.
    }

    @Override
    public void onMessage(int sender, String message) {
        // TODO (promises 1, 2 and 3): Handle requests from clients and anti-entropy from servers. Reply
        // with `peers.send`.
    }

    @Override
    public void onPeerUp(int peer) {
        // This is only a TCP connection, to a server or a client. Writes may cross it only after
        // `createConn`.
    }

    @Override
    public void onPeerDown(int peer) {
        // This does not end a `createConn`. The TCP connection comes back by itself, but messages may be
        // lost.
    }

    private void onTick() {
        // TODO (promises 1 and 5): Run anti-entropy with each connected server.
    }

    /** The ids that follow the name of a command. */
    private static List<Integer> ids(String[] words) {
        return Arrays.stream(words).skip(1).map(Integer::valueOf).collect(Collectors.toList());
    }
}
