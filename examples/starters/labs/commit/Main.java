import java.io.IOException;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/**
 * One server of the three-phase commit lab: {@code process <id> <n> <port>}.
 *
 * <p>Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
 * ASSIGNMENT.md. Peers.java explains how to send messages and what it guarantees. Handlers run one at a
 * time and must not block.
 */
final class Main implements Peers.Handler {
    private final int id;
    private final int n;
    private final Map<String, String> playlist = new HashMap<>();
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
        // TODO (promises 3, 5 and 6): Rebuild the state from `journal.recovered`. Then find the
        // coordinator, or become it and tell the master `coordinator <id>`. No peer is up yet: wait with
        // `Loop.after` before you conclude that this server is alone.
    }

    private void onCommand(String line) {
        String[] words = line.split(" ");
        switch (words[0]) {
            case "add":
                beginTransaction(words[1], words[2]);
                break;
            case "delete":
                beginTransaction(words[1], null);
                break;
            case "get":
                master.send("resp " + playlist.getOrDefault(words[1], "NONE"));
                break;
            case "crash":
                Connection.crash();
                break;
            case "crashBeforeVote":
            case "crashAfterVote":
            case "crashAfterAck":
            case "crashVoteREQ":
            case "crashPartialPreCommit":
            case "crashPartialCommit":
                // TODO (promise 7): Call `Connection.crash()` at this step of the next transaction.
                // Messages that you have sent by then still arrive.
                crashPoint = words[0];
                crashRecipients = ids(words);
                break;
            case "vote":
                // The tests never send this command.
                break;
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("server " + id + ": unknown command " + line);
        }
    }

    /** Adds the song, or deletes it if the URL is null. */
    private void beginTransaction(String song, String url) {
        // TODO (promises 1 and 2): Run the vote, pre-commit and commit phases with `peers.up()`. Then
        // answer `ack commit` or `ack abort`.
        master.send("ack abort"); // placeholder
    }

    @Override
    public void onMessage(int sender, String message) {
        // TODO (promises 1, 2, 4 and 5): Handle the messages that you send with `peers.send`. Record a
        // vote or decision with `journal.append` before you send it.
    }

    @Override
    public void onPeerUp(int peer) {
        // TODO (promises 5 and 6): The peer or this server has just started. One of them may have to
        // catch up.
    }

    @Override
    public void onPeerDown(int peer) {
        // TODO (promises 2, 3 and 4): In this lab, the peer has crashed. Stop waiting for it. If it was
        // the coordinator, the next server takes over and finishes the open transaction.
    }

    /** The ids that follow the name of a command. */
    private static List<Integer> ids(String[] words) {
        return Arrays.stream(words).skip(1).map(Integer::valueOf).collect(Collectors.toList());
    }
}
