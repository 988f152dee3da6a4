import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Phaser;
import java.util.concurrent.locks.LockSupport;

/** Two threads count to 200 in rounds. The argument names the way in which they do it. */
public class Counter {
    private static final Object[] LOCKS = {new Object(), new Object()};
    private static final List<String> ITEMS = new ArrayList<>(200);
    private static final Phaser BARRIER = new Phaser(2);

    private static void work(String way, int own) {
        for (int round = 0; round < 100; round++) {
            LockSupport.parkNanos(5_000_000);
            BARRIER.arriveAndAwaitAdvance();
            if (way.equals("racy")) {
                ITEMS.add(way); // RACE
                continue;
            }
            int first = way.equals("correct") ? 0 : own;
            synchronized (LOCKS[first]) {
                synchronized (LOCKS[1 - first]) { ITEMS.add(way); } // DEADLOCK
            }
        }
    }

    public static void main(String[] arguments) throws InterruptedException {
        Thread other = new Thread(() -> work(arguments[0], 1));
        other.start();
        work(arguments[0], 0);
        other.join();
        System.out.println(ITEMS.size());
    }
}
