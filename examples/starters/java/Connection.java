import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;

/**
 * A TCP connection on 127.0.0.1 that carries lines of text.
 *
 * <p>Lines arrive whole and in order, however TCP splits or merges them. If a connection closes, the lines
 * that were sent last may be lost. Each connection has one thread that reads and one that writes, so a slow
 * or frozen peer blocks nothing else. Handlers run in the event loop.
 */
final class Connection {
    /** For each connection: onOpen, then onLine for each line without its newline, then onClose. */
    interface Handler {
        void onOpen(Connection connection);

        void onLine(Connection connection, String line);

        void onClose(Connection connection);
    }

    private static final long REDIAL_MILLIS = 100;
    private static final long FLUSH_MILLIS = 500;
    private static final long UNSENT_BYTES_MAX = 16 << 20;
    private static final Set<Connection> open = new HashSet<>();

    private final Socket socket;
    private final BlockingQueue<byte[]> outbox = new LinkedBlockingQueue<>();
    private final AtomicLong unsentBytes = new AtomicLong();

    private Connection(Socket socket) {
        this.socket = socket;
    }

    /** Accepts connections on the port. */
    static void listen(int port, Handler handler) throws IOException {
        ServerSocket listener = new ServerSocket();
        // Without SO_REUSEADDR, the port of a crashed server can stay "in use" for a minute.
        listener.setReuseAddress(true);
        listener.bind(new InetSocketAddress("127.0.0.1", port));
        spawn(() -> {
            while (true) {
                try {
                    Connection connection = new Connection(listener.accept());
                    spawn(() -> connection.serve(handler));
                } catch (IOException failed) {
                    pause(REDIAL_MILLIS);
                }
            }
        });
    }

    /** Connects to the port in the background. Tries again whenever that fails or the connection closes. */
    static void dial(int port, Handler handler) {
        spawn(() -> {
            while (true) {
                try {
                    new Connection(new Socket("127.0.0.1", port)).serve(handler);
                } catch (IOException refused) {
                    // The peer is down or unreachable.
                }
                pause(REDIAL_MILLIS);
            }
        });
    }

    /** Exits once the lines that were already sent have left the process, or after FLUSH_MILLIS. */
    static void crash() {
        long deadline = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(FLUSH_MILLIS);
        for (Connection connection : open) {
            while (connection.unsentBytes.get() > 0 && System.nanoTime() < deadline) {
                pause(1);
            }
        }
        Runtime.getRuntime().halt(1);
    }

    /** Queues a line and returns at once. Closes the connection if the other end is too far behind. */
    void send(String line) {
        if (line.contains("\n")) {
            throw new IllegalArgumentException("a line must not contain a newline: " + line);
        }
        if (unsentBytes.get() > UNSENT_BYTES_MAX) {
            close();
        } else if (open.contains(this)) {
            byte[] data = (line + "\n").getBytes(UTF_8);
            unsentBytes.addAndGet(data.length);
            outbox.add(data);
        }
    }

    /** Discards unsent lines. The handler may still get lines that have arrived, and then onClose. */
    void close() {
        open.remove(this);
        try {
            socket.close();
        } catch (IOException alreadyBroken) {
            // It is closed either way.
        }
    }

    private void serve(Handler handler) {
        spawn(this::write);
        Loop.post(() -> {
            open.add(this);
            handler.onOpen(this);
        });
        try {
            // Without TCP_NODELAY, the kernel delays small messages to send several as one.
            socket.setTcpNoDelay(true);
            read(socket.getInputStream(), handler);
        } catch (IOException reset) {
            // A reset is reported like a close.
        }
        Loop.post(() -> {
            open.remove(this);
            outbox.add(new byte[0]); // ends the writer
            handler.onClose(this);
        });
    }

    /**
     * One read may return half a line or forty lines. (A BufferedReader would also end a line at a carriage
     * return, and would return half a line when the connection closes.)
     */
    private void read(InputStream input, Handler handler) throws IOException {
        byte[] buffer = new byte[8192];
        ByteArrayOutputStream partial = new ByteArrayOutputStream();
        for (int count = input.read(buffer); count != -1; count = input.read(buffer)) {
            int start = 0;
            for (int i = 0; i < count; i++) {
                if (buffer[i] == '\n') {
                    partial.write(buffer, start, i - start);
                    String line = partial.toString(UTF_8);
                    Loop.post(() -> handler.onLine(this, line));
                    partial.reset();
                    start = i + 1;
                }
            }
            partial.write(buffer, start, count - start);
        }
    }

    private void write() {
        try (socket) {
            for (byte[] data = outbox.take(); data.length > 0; data = outbox.take()) {
                try {
                    socket.getOutputStream().write(data);
                } catch (IOException broken) {
                    // The reader reports it, after the lines that arrived before the connection broke.
                }
                unsentBytes.addAndGet(-data.length);
            }
        } catch (IOException | InterruptedException ended) {
            // There is nothing left to write to.
        }
    }

    private static void spawn(Runnable work) {
        Thread thread = new Thread(work);
        thread.setDaemon(true);
        thread.start();
    }

    private static void pause(long millis) {
        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(millis));
    }
}
