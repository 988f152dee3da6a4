//! The timers for sending heartbeats and for detecting silent peers.
//!
//! A tick sends the pings once per period. If something else wakes the event loop, the tick may fire up to a
//! fifth of a period early. In an idle system most wake-ups are caused by pings, so the ticks of all servers
//! synchronise, and one wake-up handles many pings. The check for silent peers needs its own wake-up only if
//! a peer could time out before the next tick, which never happens in an idle system.

use std::time::Duration;

use ovid_agent::time::Time;

/// The heartbeat and suspicion timers.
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

    /// Whether a tick is due. If so, schedules the next one.
    pub(super) fn tick_due(&mut self, now: Time) -> bool {
        if now + self.period / 5 < self.next_tick {
            return false;
        }
        self.next_tick = now + self.period;
        self.next_check = now;
        true
    }

    /// Whether to check for silent peers now. Call [`Heartbeat::check_at`] after the check.
    pub(super) fn check_due(&self, now: Time) -> bool {
        now >= self.next_check
    }

    /// Schedules the next check for `soonest` or for the next tick, whichever is earlier. `soonest` is the
    /// earliest time at which a peer could time out.
    pub(super) fn check_at(&mut self, soonest: Option<Time>) {
        self.next_check = soonest.unwrap_or(self.next_tick).min(self.next_tick);
    }

    /// When the next tick or check is due.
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
    fn a_peer_that_would_time_out_before_the_next_tick_gets_an_extra_check() {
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
