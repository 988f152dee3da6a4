//! Slows down a program that dials a closed port again and again without a pause.
//!
//! After thousands of refusals, each takes a little longer than the last, up to a limit. An endless loop then
//! makes only about a hundred attempts per virtual second. Its thread waits without using the CPU, so the
//! others keep their deadlines.

use std::net::SocketAddr;

use ovid_sorted::SortedSet;

#[derive(Clone, Default)]
pub(super) struct Redials {
    /// The addresses that have refused the program. A scan of ports is no loop.
    closed: SortedSet<SocketAddr>,
    /// How many further attempts they have refused, less those that pauses have made up for.
    count: u64,
    /// When the latest of those attempts has ended, or will end.
    latest_ns: u64,
}

impl Redials {
    /// Counts a refusal, and returns how long it takes.
    pub(super) fn refuse(&mut self, address: SocketAddr, now_ns: u64) -> u64 {
        if self.closed.len() == ADDRESSES_MAX {
            self.closed.clear();
        }
        if self.closed.insert(address) {
            return 0;
        }
        // A stall of the thread or of its host also looks like a pause, so a short one only lowers the count.
        let pause_ns = now_ns.saturating_sub(self.latest_ns);
        self.count = COUNT_MAX.min(self.count.saturating_sub(pause_ns / PAUSE_NS) + 1);
        let delay_ns = self.count.saturating_sub(FREE_ATTEMPTS) * DELAY_STEP_NS;
        self.latest_ns = self.latest_ns.max(now_ns + delay_ns);
        delay_ns
    }
}

/// A pause of this length makes up for one refusal.
const PAUSE_NS: u64 = 200_000;
const FREE_ATTEMPTS: u64 = 2000;
const DELAY_STEP_NS: u64 = 5_000;
const DELAY_NS_MAX: u64 = 8_000_000;
const COUNT_MAX: u64 = FREE_ATTEMPTS + DELAY_NS_MAX / DELAY_STEP_NS;
const ADDRESSES_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    /// The total delay of rounds in which each of some closed ports is dialled.
    fn delay_ms(rounds: u64, ports: u16, pause_ns: u64) -> u64 {
        let (mut redials, mut now_ns) = (Redials::default(), 0);
        for _ in 0..rounds {
            for port in 0..ports {
                now_ns += redials.refuse(([0; 4], port).into(), now_ns);
            }
            now_ns += pause_ns;
        }
        (now_ns - rounds * pause_ns) / 1_000_000
    }

    #[test]
    fn only_a_long_loop_without_pauses_is_slowed_down() {
        assert_eq!(delay_ms(10_000, 4, 1_000_000), 0);
        assert_eq!(delay_ms(500, 4, 0), 0);
        assert_eq!(delay_ms(1, 60_000, 0), 0);
        assert!(delay_ms(1500, 4, 0) > 20_000);
    }
}
