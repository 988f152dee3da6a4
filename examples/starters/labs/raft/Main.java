import java.io.IOException;
import java.util.ArrayList;
import java.util.List;

/**
 * One server of the Raft lab: {@code process <id> <n> <port>}.
 *
 * <p>Your work goes where the TODOs are. They name the stages in ASSIGNMENT.md and the sections of the
 * Raft paper. Peers.java explains how to send messages and what it guarantees. Handlers run one at a
 * time and must not block.
 */
final class Main implements Peers.Handler {
    private static final long TICK_MILLIS = 50;

    private final int id;
    private final int n;
    private final List<String> chatLog = new ArrayList<>(); // the committed words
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
        // TODO (persistence; Figure 2): Rebuild the term, the vote and the log from `journal.recovered`.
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
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("server " + id + ": unknown command " + line);
        }
    }

    private void submit(long mid, String word) {
        // TODO (election; section 5.3): Append the message to the log, or forward it to the leader.
        // Answer `ack <mid> <index>` once it is committed. The master may send the same mid again.
        master.send("ack " + mid + " 0"); // placeholder
    }

    @Override
    public void onMessage(int sender, String message) {
        // TODO (election, replication; sections 5.2 to 5.4): Handle RequestVote, AppendEntries and their
        // replies, which you send with `peers.send`.
        // TODO (persistence): Record the term, the vote and log changes with `journal.append` before you
        // reply.
    }

    @Override
    public void onPeerUp(int peer) {
        // Raft does not need this event: the leader's next heartbeat reaches the peer.
    }

    @Override
    public void onPeerDown(int peer) {
        // Raft does not need this event: it detects failures by timeouts, which also covers partitions.
    }

    private void onTick() {
        // TODO (election; section 5.2): A leader sends heartbeats. Any other server starts an election
        // when its randomised timeout has passed.
        // TODO (election): Messages can be lost. Forward unacknowledged messages to the leader again.
    }
}
