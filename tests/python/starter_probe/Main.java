import java.io.IOException;
import java.util.stream.Collectors;

/** The Java version of main.py. */
final class Main implements Peers.Handler {
    private final Journal journal;
    private final Peers peers;
    private final Master master;

    public static void main(String[] args) throws IOException, InterruptedException {
        new Main(Integer.parseInt(args[0]), Integer.parseInt(args[1]));
        Loop.run();
    }

    Main(int id, int port) throws IOException {
        journal = new Journal(id);
        peers = new Peers(id, this);
        master = new Master(port, this::onCommand);
        master.send("recovered " + String.join("|", journal.recovered));
    }

    private void onCommand(String line) {
        String[] words = line.split(" ", 3);
        int number = Integer.parseInt(words[1]);
        String text = words[2];
        switch (words[0]) {
            case "send":
                peers.send(number, text);
                break;
            case "append":
                journal.append(text);
                break;
            case "after":
                Loop.after(number, () -> master.send("timer " + text));
                break;
            case "cancel":
                Loop.after(number, () -> master.send("timer " + text)).cancel();
                break;
            case "peers":
                master.send("peers " + peers.up().stream().map(String::valueOf).collect(Collectors.joining(",")));
                break;
            default:
                peers.send(number, text);
                Connection.crash();
        }
    }

    @Override
    public void onMessage(int sender, String message) {
        master.send("message " + sender + " " + message);
    }

    @Override
    public void onPeerUp(int peer) {
        master.send("up " + peer);
    }

    @Override
    public void onPeerDown(int peer) {
        master.send("down " + peer);
    }
}
