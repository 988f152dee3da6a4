import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.Consumer;

/** A connection that carries lines. One thread may read. Any thread may send, without blocking. */
final class Link {
    private static final InetAddress HOST = InetAddress.getLoopbackAddress();

    private final BlockingQueue<String> outbox = new LinkedBlockingQueue<>();
    private final Thread writer = new Thread(this::writeLines);
    private final Socket socket;
    private final InputStream input;

    private Link(Socket socket) throws IOException {
        this.socket = socket;
        socket.setTcpNoDelay(true);
        input = new BufferedInputStream(socket.getInputStream(), 1 << 16);
        writer.start();
    }

    /** Returns null if nobody listens on the port. */
    static Link connect(int port) {
        try {
            return new Link(new Socket(HOST, port));
        } catch (IOException refused) {
            return null;
        }
    }

    /** Binds the port, and serves each connection in a new thread. */
    static void listen(int port, Consumer<Link> serve) throws IOException {
        ServerSocket listener = new ServerSocket(port, 128, HOST);
        new Thread(() -> accept(listener, serve)).start();
    }

    void send(String line) {
        outbox.add(line);
    }

    /** At the end, closes the link and returns null. Drops a line that a crash has cut off. */
    String readLine() {
        ByteArrayOutputStream line = new ByteArrayOutputStream();
        try {
            for (int next = input.read(); next >= 0; next = input.read()) {
                if (next == '\n') {
                    return line.toString(UTF_8);
                }
                line.write(next);
            }
        } catch (IOException reset) {
            // A reset ends the connection like a close.
        }
        writer.interrupt();
        try {
            socket.close();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        return null;
    }

    private static void accept(ServerSocket listener, Consumer<Link> serve) {
        while (true) {
            try {
                Link link = new Link(listener.accept());
                new Thread(() -> serve.accept(link)).start();
            } catch (IOException error) {
                System.err.println("cannot accept: " + error);
            }
        }
    }

    private void writeLines() {
        try {
            OutputStream output = new BufferedOutputStream(socket.getOutputStream());
            while (true) {
                output.write((outbox.take() + "\n").getBytes(UTF_8));
                if (outbox.isEmpty()) {
                    output.flush();
                }
            }
        } catch (IOException | InterruptedException closed) {
            // The reader closes the socket, after it has read what the peer sent.
        }
    }
}
