//! Fault injection for experiments: drops, duplicates and delays the frames (agents' messages) that this
//! server sends to other servers.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::ServerId;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

/// The maximum total size of delayed frames. Further frames are dropped.
const DELAYED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Injects the faults. The real network may add further faults of its own.
#[derive(Debug)]
pub(super) struct FaultInjector {
    loss: Probability,
    duplicate: Probability,
    delay: Duration,
    rng: Rng,
    delayed: SortedMap<(Time, u64), (ServerId, Bytes)>,
    delayed_bytes: usize,
    frames: u64,
    lost: u64,
}

impl FaultInjector {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            loss: Probability::NEVER,
            duplicate: Probability::NEVER,
            delay: Duration::ZERO,
            rng: Rng::new(seed),
            delayed: SortedMap::new(),
            delayed_bytes: 0,
            frames: 0,
            lost: 0,
        }
    }

    /// Changes the fault settings for subsequent frames.
    pub(super) fn set(&mut self, loss: Probability, duplicate: Probability, delay: Duration) {
        (self.loss, self.duplicate, self.delay) = (loss, duplicate, delay);
    }

    /// Returns how many copies of the frame to send immediately. [`FaultInjector::next_due`] returns the
    /// delayed copies later.
    pub(super) fn admit(&mut self, to: ServerId, frame: &Bytes, now: Time) -> u32 {
        if self.loss == Probability::NEVER && self.duplicate == Probability::NEVER && self.delay.is_zero() {
            return 1;
        }
        let copies = if self.rng.chance(self.duplicate) { 2 } else { 1 };
        let mut immediate = 0;
        for _ in 0..copies {
            let wait = self.rng.duration(Duration::ZERO, self.delay);
            if self.rng.chance(self.loss) || self.delayed_bytes + frame.len() > DELAYED_BYTES_MAX {
                self.lost += 1;
            } else if wait.is_zero() {
                immediate += 1;
            } else {
                self.frames += 1;
                self.delayed_bytes += frame.len();
                self.delayed.insert((now + wait, self.frames), (to, frame.clone()));
            }
        }
        immediate
    }

    /// Takes the next delayed frame that is due.
    pub(super) fn next_due(&mut self, now: Time) -> Option<(ServerId, Bytes)> {
        self.delayed.first_key_value().filter(|((at, _), _)| *at <= now)?;
        let (_, (to, frame)) = self.delayed.pop_first()?;
        self.delayed_bytes -= frame.len();
        Some((to, frame))
    }

    /// The time at which the next delayed frame is due.
    pub(super) fn deadline(&self) -> Option<Time> {
        self.delayed.first_key_value().map(|((at, _), _)| *at)
    }

    /// The number of frames dropped by fault injection.
    pub(super) fn lost(&self) -> u64 {
        self.lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: ServerId = ServerId(1);

    fn run(seed: u64, loss: u32, duplicate: u32, delay_ms: u64) -> (u32, usize, u64) {
        let mut experiment = FaultInjector::new(seed);
        let delay = Duration::from_millis(delay_ms);
        experiment.set(Probability::percent(loss), Probability::percent(duplicate), delay);
        let frame = Bytes::from_static(b"x");
        let immediate = (0..1000).map(|_| experiment.admit(TO, &frame, Time::ZERO)).sum();
        assert!(experiment.next_due(Time::ZERO).is_none());
        let late = Time::ZERO + delay;
        let held = std::iter::from_fn(|| experiment.next_due(late)).count();
        assert_eq!((experiment.deadline(), experiment.delayed_bytes), (None, 0));
        (immediate, held, experiment.lost())
    }

    #[test]
    fn without_faults_every_frame_is_sent_once() {
        assert_eq!(run(1, 0, 0, 0), (1000, 0, 0));
    }

    #[test]
    fn frames_are_lost_duplicated_and_delayed_as_often_as_configured() {
        let (left, held, lost) = run(2, 10, 0, 0);
        assert!((850..950).contains(&left) && held == 0 && u64::from(1000 - left) == lost, "{left} {lost}");
        let (left, ..) = run(3, 0, 20, 0);
        assert!((1150..1250).contains(&left), "{left}");
        let (left, held, lost) = run(4, 0, 0, 50);
        assert_eq!((left as usize + held, lost), (1000, 0));
        assert!(held > 990, "{held}");
    }

    #[test]
    fn the_same_seed_gives_the_same_faults() {
        assert_eq!(run(5, 10, 10, 5), run(5, 10, 10, 5));
        assert_ne!(run(5, 10, 10, 5), run(6, 10, 10, 5));
    }
}
