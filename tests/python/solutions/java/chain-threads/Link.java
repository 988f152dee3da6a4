import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedInputStream;
import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.io.InputStream;
import java.net.Socket;

/** A blocking connection that carries lines. One thread reads, and senders hold the server's lock. */
final class Link {
    private final Socket socket;
    private final InputStream input;

    Link(Socket socket) throws IOException {
        this.socket = socket;
        socket.setTcpNoDelay(true);
        input = new BufferedInputStream(socket.getInputStream());
    }

    void send(String lines) {
        try {
            socket.getOutputStream().write(lines.concat("\n").getBytes(UTF_8));
        } catch (IOException crashed) {
            // The reader notices the crash, after it has read what the peer sent.
        }
    }

    /** Throws at the end of the connection. */
    String readLine() throws IOException {
        ByteArrayOutputStream line = new ByteArrayOutputStream();
        for (int next = input.read(); next != '\n'; next = input.read()) {
            if (next < 0) {
                throw new EOFException();
            }
            line.write(next);
        }
        return line.toString(UTF_8);
    }

    int readNumber() throws IOException {
        return Integer.parseInt(readLine());
    }
}
