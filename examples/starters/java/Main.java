import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.SortedSet;
import java.util.TreeSet;
import java.util.stream.Collectors;

/**
 * One server of the chat room: {@code process <id> <n> <port>}.
 *
 * <p>Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
 * ASSIGNMENT.md. See Connection.java and Loop.java for connections and timers. Handlers run one at a
 * time and must not block.
 */
final class Main implements Connection.Handler {
    private final int id;
    private final int n;
    private final List<String> log = new ArrayList<>();
    private final SortedSet<Integer> alive = new TreeSet<>();
    private final Master master;

    public static void main(String[] args) throws IOException, InterruptedException {
        if (args.length != 3) {
            System.err.println("usage: process <id> <n> <port>");
            System.exit(2);
        }
        new Main(Integer.parseInt(args[0]), Integer.parseInt(args[1]), Integer.parseInt(args[2]));
        Loop.run();
    }

    Main(int id, int n, int port) throws IOException {
        this.id = id;
        this.n = n;
        master = new Master(port, this::onCommand);
        alive.add(id);
        // TODO (promise 1): Accept the other servers on port 3000 + id with `Connection.listen`, and
        // connect to those with smaller ids with `Connection.dial`. Start a timer for heartbeats with
        // `Loop.every`.
    }

    private void onCommand(String line) {
        String[] words = line.split(" ", 2);
        switch (words[0]) {
            case "get":
                master.send("messages " + String.join(",", log));
                break;
            case "alive":
                master.send("alive " + alive.stream().map(String::valueOf).collect(Collectors.joining(",")));
                break;
            case "broadcast":
                String message = words.length > 1 ? words[1] : "";
                log.add(message);
                // TODO (promises 3 and 8): Send `msg <own id> <message>` to the other servers.
                break;
            case "crash":
                Connection.crash();
                break;
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("server " + id + ": unknown command " + line);
        }
    }

    @Override
    public void onOpen(Connection connection) {
        // TODO (promise 1): Introduce this server with `ping <own id>`.
    }

    @Override
    public void onLine(Connection connection, String line) {
        // TODO (promises 1, 3 and 5): Handle `ping <sender>` and `msg <sender> <contents>`. The first
        // line tells you which server is at the other end.
    }

    @Override
    public void onClose(Connection connection) {
        // TODO (promises 2 and 5): The server at the other end has crashed. It may already be back, on a
        // newer connection.
    }

    private void onHeartbeat() {
        // TODO (promise 2): Ping the other servers, and give up on those that have been silent for too
        // long.
    }
}
