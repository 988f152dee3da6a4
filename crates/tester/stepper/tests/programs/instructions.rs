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
    let count: u64;
    // SAFETY: every CPU has its architecture's instruction.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        std::arch::asm!("rdtsc", out("rax") count, out("rdx") _);
        #[cfg(target_arch = "aarch64")]
        std::arch::asm!("mrs {}, cntvct_el0", out(reg) count);
    }
    println!("{:?} {count}", receiver.recv());
}
