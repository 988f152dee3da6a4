use std::io::Write;
use std::{fs::File, net::UdpSocket, thread::sleep, time::Duration};

fn pay(bank: &UdpSocket, paid: &mut File) {
    let order = format!("charge {}", paid.metadata().unwrap().len());
    bank.send_to(order.as_bytes(), "bank:8000").unwrap(); // CHARGES
    sleep(Duration::from_millis(200));
    paid.write_all(b"x").unwrap(); // NOTES
}

fn main() {
    let bank = UdpSocket::bind("0.0.0.0:0").unwrap();
    let mut paid = File::options().create(true).append(true).open("paid").unwrap();
    loop {
        sleep(Duration::from_millis(50));
        pay(&bank, &mut paid);
    }
}
