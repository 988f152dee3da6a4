import java.io.*;
import java.net.*;

public class Shop {
    static void pay(DatagramSocket bank, OutputStream paid) throws Exception {
        byte[] order = "charge ".concat(Long.toString(new File("paid").length())).getBytes();
        bank.send(new DatagramPacket(order, order.length, InetAddress.getByName("bank"), 8000)); // CHARGES
        Thread.sleep(200);
        paid.write('x'); // NOTES
    }

    public static void main(String[] arguments) throws Exception {
        DatagramSocket bank = new DatagramSocket();
        OutputStream paid = new FileOutputStream("paid", true);
        while (true) {
            Thread.sleep(50);
            pay(bank, paid);
        }
    }
}
