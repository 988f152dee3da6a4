//! Counts the [rounds](crate::shared::idling) of a program that dials a closed port without a pause.
//!
//! They belong to the host, because each attempt may have a thread of its own. An endless loop makes only
//! about a hundred attempts per virtual second.

use std::net::SocketAddr;

use ovid_sorted::SortedSet;

use crate::shared::idling::Ramp;

#[derive(Clone, Default)]
pub(crate) struct Redials {
    /// The addresses that have refused the program. A scan of ports is no loop.
    closed: SortedSet<SocketAddr>,
    /// How many further attempts they have refused, less those that pauses have made up for.
    count: u64,
    /// When the latest of those attempts has ended, or will end.
    latest_ns: u64,
}

impl Redials {
    /// Counts a refusal, and returns how long it takes.
    pub(crate) fn refuse(&mut self, address: SocketAddr, now_ns: u64) -> u64 {
        if self.closed.len() == ADDRESSES_MAX {
            self.closed.clear();
        }
        if self.closed.insert(address) {
            return 0;
        }
        // A stall of the thread or of its host also looks like a pause, so a short one only lowers the count.
        let pause_ns = now_ns.saturating_sub(self.latest_ns);
        self.count = Ramp::REDIAL.rounds_max().min(self.count.saturating_sub(pause_ns / PAUSE_NS) + 1);
        let delay_ns = Ramp::REDIAL.duration_ns(self.count);
        self.latest_ns = self.latest_ns.max(now_ns + delay_ns);
        delay_ns
    }

    /// Whether this many further refusals would take no time.
    pub(super) fn are_free(&self, count: u64) -> bool {
        Ramp::REDIAL.duration_ns(self.count + count) == 0
    }
}

/// A pause of this length makes up for one refusal.
const PAUSE_NS: u64 = 200_000;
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
