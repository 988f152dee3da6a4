import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.RandomAccessFile;
import java.io.UncheckedIOException;
import java.nio.channels.FileChannel;
import java.nio.file.Path;
import java.util.List;

/**
 * An append-only file of records that survives crashes. A record is one line of text.
 *
 * <p>Append a record for each change of state that must not be forgotten. After a restart, rebuild the state
 * by going through the recovered records in order. stopall deletes the file.
 */
final class Journal {
    /** The records of earlier runs, oldest first. */
    final List<String> recovered;

    private final RandomAccessFile file;

    Journal(int ownId) throws IOException {
        file = new RandomAccessFile("server-" + ownId + ".journal", "rw");
        byte[] data = new byte[Math.toIntExact(file.length())];
        file.readFully(data);
        int length = data.length;
        while (length > 0 && data[length - 1] != '\n') {
            length--; // A crash has interrupted the last write.
        }
        file.setLength(length);
        String[] lines = new String(data, 0, length, UTF_8).split("\n", -1);
        recovered = List.of(lines).subList(0, lines.length - 1);
        // A new file is durable only once its folder is.
        try (FileChannel folder = FileChannel.open(Path.of("."))) {
            folder.force(true);
        }
    }

    /** Returns when the record is on disk. After a crash, it is there completely or not at all. */
    void append(String record) {
        if (record.contains("\n")) {
            throw new IllegalArgumentException("a record must not contain a newline: " + record);
        }
        try {
            file.write((record + "\n").getBytes(UTF_8));
            file.getFD().sync();
        } catch (IOException failed) {
            throw new UncheckedIOException(failed); // A server that cannot write must not go on.
        }
    }
}
