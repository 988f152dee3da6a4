import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** Uses the JVM's thread pools, timers and random numbers. */
public class Pool {
    public static void main(String[] arguments) throws InterruptedException {
        var pool = Executors.newScheduledThreadPool(3);
        for (int task = 0; task < 6; task++) {
            pool.schedule(() -> System.out.println(UUID.randomUUID()), 20, TimeUnit.SECONDS);
        }
        Thread.sleep(30_000);
        System.gc();
        System.out.println(System.nanoTime());
        pool.shutdown();
    }
}
