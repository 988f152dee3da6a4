import java.io.IOException;

/**
 * One client of the Bayou lab: {@code client <id> <port>}.
 *
 * <p>Clients and servers share one range of ids, so a client reaches a server like any other peer.
 */
final class Client implements Peers.Handler {
    private final int id;
    private final Peers peers;
    private final Master master;

    Client(int id, int port) throws IOException {
        this.id = id;
        peers = new Peers(id, this);
        master = new Master(port, this::onCommand);
    }

    private void onCommand(String line) {
        String[] words = line.split(" ");
        switch (words[0]) {
            case "add":
                write(Integer.parseInt(words[3]), words[1], words[2]);
                break;
            case "delete":
                write(Integer.parseInt(words[2]), words[1], null);
                break;
            case "get":
                read(Integer.parseInt(words[2]), words[1]);
                break;
            default:
                // The grader shows standard error when a test fails, so log anything unexpected.
                System.err.println("client " + id + ": unknown command " + line);
        }
    }

    /** Adds the song, or deletes it if the URL is null. */
    private void write(int server, String song, String url) {
        // TODO (promise 3): Send the write to the server, and remember what this client has written.
    }

    private void read(int server, String song) {
        // TODO (promise 3): Ask the server, and answer `getResp <song>:<url>`, with ERR_KEY or ERR_DEP in
        // place of the URL where the assignment says so.
        master.send("getResp " + song + ":ERR_KEY"); // placeholder
    }

    @Override
    public void onMessage(int sender, String message) {
        // TODO (promise 3): Handle the server's reply. Finish one request before you send the next, so
        // that a read knows about the write before it.
    }

    @Override
    public void onPeerUp(int peer) {
        // TODO: A message to a server that is not up yet is dropped. Send a waiting request now.
    }

    @Override
    public void onPeerDown(int peer) {
        // TODO ("Fault model"): The request or its reply may be lost. A server must log a repeated write
        // only once.
    }
}
