//! Uses the time stamp counter, Rust's randomized hash maps, and a channel with a timeout.

use std::collections::HashSet;
use std::time::Duration;

fn main() {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(100));
        sender.send((0..30).collect::<HashSet<u32>>())
    });
    assert!(receiver.recv_timeout(Duration::from_secs(99)).is_err());
    // SAFETY: every x86-64 CPU has the instruction.
    println!("{:?} {}", receiver.recv(), unsafe { std::arch::x86_64::_rdtsc() });
}
