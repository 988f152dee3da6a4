import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.stream.Collectors;

/**
 * One server of the Paxos lab: {@code process <id> <n> <port>}.
 *
 * <p>Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
 * ASSIGNMENT.md. Peers.java explains how to send messages and what it guarantees. Handlers run one at a
 * time and must not block.
 */
final class Main implements Peers.Handler {
    private static final long TICK_MILLIS = 100;

    private final int id;
    private final int n;
    private final List<String> chatLog = new ArrayList<>(); // the chosen words, up to the first gap
    private String crashPoint; // the name of the master's command, or null
    private List<Integer> crashRecipients = List.of();
    private final Journal journal;
    private final Peers peers;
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
        journal = new Journal(id);
        peers = new Peers(id, this);
        master = new Master(port, this::onCommand);
        Loop.every(TICK_MILLIS, this::onTick);
        // TODO (promise 5): Rebuild the acceptor's state and the log from `journal.recovered`.
    }

    private void onCommand(String line) {
        String[] words = line.split(" ");
        switch (words[0]) {
            case "msg":
                submit(Long.parseLong(words[1]), words[2]);
                break;
            case "get":
                master.send("chatLog " + String.join(",", chatLog));
                break;
            case "crash":
                Connection.crash();
                break;
            case "crashP1a":
            case "crashP2a":
            case "crashDecision":
            case "crashAfterP1b":
            case "crashAfterP2b":
                // TODO (promise 7): Call `Connection.crash()` when the server reaches this point.
                // Messages that you have sent to other servers still arrive.
                crashPoint = words[0];
                crashRecipients = ids(words);
                break;
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("server " + id + ": unknown command " + line);
        }
    }

    private void submit(long mid, String word) {
        // TODO (promises 2, 3 and 4): Get the message chosen for a slot, unless it is in the log already.
        // Then answer `ack <mid> <slot>`.
        master.send("ack " + mid + " 0"); // placeholder
    }

    @Override
    public void onMessage(int sender, String message) {
        // TODO (promises 1, 2 and 6): Handle P1a, P1b, P2a, P2b and decisions, which you send with
        // `peers.send`. Record a promise or vote with `journal.append` before you reply.
    }

    @Override
    public void onPeerUp(int peer) {
        // Optional: help the peer to catch up without waiting for the next tick.
    }

    @Override
    public void onPeerDown(int peer) {
        // Optional: a hint that the peer may have crashed. A partition or a pause is not reported here.
    }

    private void onTick() {
        // TODO (promises 1 and 3): Messages can be lost (see "Fault model"). Repeat unanswered requests,
        // replace a silent leader, and ask for decisions that this server has missed.
    }

    /** The ids that follow the name of a command. */
    private static List<Integer> ids(String[] words) {
        return Arrays.stream(words).skip(1).map(Integer::valueOf).collect(Collectors.toList());
    }
}
