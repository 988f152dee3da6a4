//! Measures how long the system needs to serve again after a fault.
//!
//! If faults come faster than that, nothing is acknowledged, and so nothing can be lost.

use std::time::Duration;

use ovid_agent::time::Time;

#[derive(Default)]
pub struct Recovery {
    /// The end of the last fault, if the system has not served since.
    since: Option<Time>,
    /// Until then it serves for as long as it has needed to recover.
    rest_end: Time,
    /// Some tests never show that they are served.
    has_served: bool,
}

impl Recovery {
    pub(crate) fn begin(&mut self, now: Time) {
        self.since = Some(now);
    }

    /// Returns whether this ends a recovery.
    pub(crate) fn note_service(&mut self, now: Time) -> bool {
        self.has_served = true;
        let Some(since) = self.since.take() else { return false };
        self.rest_end = self.rest_end.max((now + now.since(since)).min(since + REST_MAX));
        true
    }

    pub fn is_over(&self) -> bool {
        self.since.is_none()
    }

    /// The earliest time for the next fault, as far as is known now.
    pub fn rest_end(&self) -> Time {
        self.since.filter(|_| self.has_served).map_or(self.rest_end, |since| since + REST_MAX)
    }
}

const REST_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: u64) -> Time {
        Time::ZERO + Duration::from_secs(second)
    }

    #[test]
    fn a_system_rests_for_as_long_as_it_has_needed_to_recover() {
        let mut recovery = Recovery::default();
        assert!(!recovery.note_service(at(1)));
        recovery.begin(at(2));
        assert_eq!((recovery.is_over(), recovery.rest_end()), (false, at(2) + REST_MAX));
        assert!(recovery.note_service(at(5)));
        assert_eq!((recovery.is_over(), recovery.rest_end()), (true, at(8)));
    }

    #[test]
    fn a_system_that_has_never_served_delays_no_fault() {
        let mut recovery = Recovery::default();
        recovery.begin(at(2));
        assert_eq!(recovery.rest_end(), Time::ZERO);
    }
}
