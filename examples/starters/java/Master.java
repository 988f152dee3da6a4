import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;

/** The connection to the master. */
final class Master implements Connection.Handler {
    private final Consumer<String> onCommand;
    private final List<String> waiting = new ArrayList<>();
    private Connection current;

    /** Listens on the port. {@code onCommand} gets each line that the master sends. */
    Master(int port, Consumer<String> onCommand) throws IOException {
        this.onCommand = onCommand;
        Connection.listen(port, this);
    }

    /** Sends a line to the master, now or as soon as it connects. */
    void send(String line) {
        if (current == null) {
            waiting.add(line);
        } else {
            current.send(line);
        }
    }

    @Override
    public void onOpen(Connection connection) {
        current = connection;
        waiting.forEach(connection::send);
        waiting.clear();
    }

    @Override
    public void onLine(Connection connection, String line) {
        onOpen(connection); // With several masters, the one that asked last gets the answers.
        onCommand.accept(line);
    }

    @Override
    public void onClose(Connection connection) {
        if (connection == current) {
            current = null;
        }
    }
}
