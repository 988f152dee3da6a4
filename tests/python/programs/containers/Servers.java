import java.net.Socket;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.Network;
import org.testcontainers.images.builder.Transferable;
import org.testcontainers.postgresql.PostgreSQLContainer;

/** Starts Redis and PostgreSQL with Testcontainers. */
public class Servers {
    public static void main(String[] arguments) throws Exception {
        try (Network network = Network.newNetwork();
                GenericContainer<?> cache = new GenericContainer<>("redis:7");
                PostgreSQLContainer database = new PostgreSQLContainer("postgres:15")) {
            cache.withExposedPorts(6379).withNetwork(network).withNetworkAliases("cache");
            cache.withCopyToContainer(Transferable.of("set river Hister\n"), "/tmp/commands").start();
            database.start();
            cache.execInContainer("sh", "-c", "redis-cli -h cache </tmp/commands");
            try (Socket socket = new Socket(cache.getHost(), cache.getFirstMappedPort());
                    Connection connection = database.createConnection("");
                    PreparedStatement query = connection.prepareStatement("SELECT upper(?)")) {
                socket.getOutputStream().write("GET river\r\n".getBytes());
                query.setString(1, new String(socket.getInputStream().readNBytes(12)).split("\r\n")[1]);
                ResultSet rows = query.executeQuery();
                rows.next();
                System.out.println(rows.getString(1));
            }
        }
    }
}
