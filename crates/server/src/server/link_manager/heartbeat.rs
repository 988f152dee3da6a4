//! The timers for sending heartbeats and for detecting silent peers.
//!
//! A tick sends the pings once a period. When something else wakes the host, the tick may come up to a fifth of a period early. In an idle grid most wake-ups
//! are pings, so the ticks of all servers synchronise, and one wake-up handles the pings of many. The check for silent peers needs a wake-up of its own only
//! if a peer's time could run out before the next tick. In an idle grid that never happens.

use std::time::Duration;

use ovid_agent::time::Time;

/// The timers of heartbeats and of suspicion.
#[derive(Debug)]
pub(super) struct Heartbeat {
    period: Duration,
    next_tick: Time,
    next_check: Time,
}

impl Heartbeat {
    pub(super) fn new(period: Duration, silence_max: Duration, now: Time) -> Self {
        Self { period, next_tick: now + period, next_check: now + silence_max }
    }

    /// Whether a tick is due. The next one is scheduled then.
    pub(super) fn tick_due(&mut self, now: Time) -> bool {
        if now + self.period / 5 < self.next_tick {
            return false;
        }
        self.next_tick = now + self.period;
        self.next_check = now;
        true
    }

    /// Whether to check for silent peers now. Follow it with [`Heartbeat::check_at`].
    pub(super) fn check_due(&self, now: Time) -> bool {
        now >= self.next_check
    }

    /// Schedules the next check: `soonest` is when the first peer will have been silent for too long. The next tick checks, too.
    pub(super) fn check_at(&mut self, soonest: Option<Time>) {
        self.next_check = soonest.unwrap_or(self.next_tick).min(self.next_tick);
    }

    /// When the next of the two is due, at the latest.
    pub(super) fn deadline(&self) -> Time {
        self.next_tick.min(self.next_check)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Time {
        Time::ZERO + Duration::from_millis(ms)
    }

    #[test]
    fn an_earlier_wake_up_may_bring_the_tick_forward_by_a_fifth_of_a_period() {
        let mut heartbeat = Heartbeat::new(Duration::from_millis(250), Duration::from_millis(800), ms(0));
        assert_eq!(heartbeat.deadline(), ms(250));
        assert!(!heartbeat.tick_due(ms(199)));
        assert!(heartbeat.tick_due(ms(200)));
        assert!(!heartbeat.tick_due(ms(201)));
        heartbeat.check_at(None);
        assert_eq!(heartbeat.deadline(), ms(450));
    }

    #[test]
    fn a_peer_whose_time_ends_before_the_next_tick_gets_a_check_of_its_own() {
        let mut heartbeat = Heartbeat::new(Duration::from_millis(250), Duration::from_millis(800), ms(0));
        assert!(heartbeat.tick_due(ms(250)));
        heartbeat.check_at(Some(ms(400)));
        assert_eq!(heartbeat.deadline(), ms(400));
        assert!(!heartbeat.check_due(ms(399)));
        assert!(heartbeat.check_due(ms(400)));
        heartbeat.check_at(Some(ms(900)));
        assert_eq!(heartbeat.deadline(), ms(500));
    }
}
