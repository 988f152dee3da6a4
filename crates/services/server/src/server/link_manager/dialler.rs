//! Schedules dials to peers, with exponential backoff after failures.

use std::time::Duration;

use ovid_agent::grid::ServerId;
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

/// The initial backoff after a failed dial or a lost link.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// The maximum backoff while few servers are absent. A newly started server is dialled within this time.
const BACKOFF_MAX: Duration = Duration::from_millis(50);
/// The average interval between dials when many servers are absent. The backoff is at least this times the
/// number of absent servers.
const SPACING: Duration = Duration::from_micros(350);
/// The maximum number of dials started in one iteration of the event loop. Further dials wait for later
/// iterations.
const DIALS_PER_TURN: usize = 64;
/// A link that was up for this long counts as stable.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The delay before a redial if the wrong server answered. That is a configuration error, which takes time to
/// fix.
const WAIT_AFTER_REFUSAL: Duration = Duration::from_secs(1);

/// The scheduled dials.
#[derive(Debug)]
pub(super) struct Dialler {
    queue: SortedSet<(Time, ServerId)>,
    /// The same entries, ordered by peer.
    by_peer: SortedSet<(ServerId, Time)>,
    /// Each peer's current backoff, indexed by id. Zero until the first failure.
    waits: Vec<Duration>,
}

impl Dialler {
    pub(super) fn new(servers: usize) -> Self {
        Self { queue: SortedSet::new(), by_peer: SortedSet::new(), waits: vec![Duration::ZERO; servers] }
    }

    pub(super) fn grow(&mut self) {
        self.waits.push(Duration::ZERO);
    }

    /// Schedules a dial to `peer` at time `at`.
    pub(super) fn dial_at(&mut self, peer: ServerId, at: Time) {
        self.queue.insert((at, peer));
        self.by_peer.insert((peer, at));
    }

    /// Schedules a redial after a dial to `peer` failed, or after its link went down. In the second case,
    /// `up` is how long the link was up. Returns the backoff, which doubles with each failure and is reset by
    /// a stable link.
    pub(super) fn failed(&mut self, peer: ServerId, up: Option<Duration>, now: Time) -> Duration {
        let absent = u32::try_from(self.queue.len() + 1).unwrap_or(u32::MAX);
        let (shortest, longest) = match up {
            None => (BACKOFF_MIN.max(SPACING * absent), BACKOFF_MAX.max(SPACING * absent)),
            Some(_) => (BACKOFF_MIN, WAIT_AFTER_REFUSAL),
        };
        let wait = &mut self.waits[peer.index()];
        if up.is_some_and(|up| up >= STABLE_AFTER) {
            *wait = Duration::ZERO;
        }
        *wait = (*wait * 2).clamp(shortest, longest);
        let wait = *wait;
        self.dial_at(peer, now + wait);
        wait
    }

    /// Schedules a redial after the wrong server answered in place of `peer`.
    pub(super) fn refused(&mut self, peer: ServerId, now: Time) {
        self.dial_at(peer, now + WAIT_AFTER_REFUSAL);
    }

    /// Cancels the scheduled dials to `peer`. Its backoff is not reset until a link to it has proved stable.
    pub(super) fn stop(&mut self, peer: ServerId) {
        while let Some((_, at)) =
            self.by_peer.range((peer, Time::ZERO)..).next().copied().filter(|(of, _)| *of == peer)
        {
            self.by_peer.remove(&(peer, at));
            self.queue.remove(&(at, peer));
        }
    }

    /// Takes the peers whose dial is due.
    pub(super) fn due(&mut self, now: Time) -> Vec<ServerId> {
        let mut due = Vec::new();
        while due.len() < DIALS_PER_TURN
            && let Some((at, peer)) = self.queue.first().copied()
            && at <= now
        {
            self.queue.pop_first();
            self.by_peer.remove(&(peer, at));
            due.push(peer);
        }
        due
    }

    /// When the next dial is due.
    pub(super) fn next(&self) -> Option<Time> {
        self.queue.first().map(|(at, _)| *at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_grows_to_its_limit_and_is_reset_by_a_stable_link() {
        let mut dialler = Dialler::new(4);
        let peer = ServerId(1);
        let now = Time::ZERO;
        let wait_ms = |dialler: &mut Dialler, up| {
            let wait = dialler.failed(peer, up, now).as_millis();
            dialler.due(now + Duration::from_secs(1));
            wait
        };
        let waits: Vec<u128> = (0..5).map(|_| wait_ms(&mut dialler, None)).collect();
        assert_eq!(waits, [10, 20, 40, 50, 50]);
        assert_eq!(wait_ms(&mut dialler, Some(STABLE_AFTER)), 10);
    }

    #[test]
    fn an_unstable_link_is_dialled_at_growing_intervals() {
        let mut dialler = Dialler::new(2);
        let peer = ServerId(0);
        let waits = (0..9).map(|_| {
            dialler.stop(peer);
            dialler.failed(peer, Some(Duration::from_millis(3)), Time::ZERO).as_millis()
        });
        assert_eq!(waits.collect::<Vec<_>>(), [10, 20, 40, 80, 160, 320, 640, 1000, 1000]);
    }

    #[test]
    fn many_absent_servers_are_dialled_at_a_bounded_rate() {
        let mut dialler = Dialler::new(7000);
        let mut now = Time::ZERO;
        for id in 0..6999 {
            dialler.dial_at(ServerId(id), now);
        }
        let mut dials = 0;
        while now < Time::ZERO + Duration::from_secs(30) {
            let due = dialler.due(now);
            assert!(due.len() <= DIALS_PER_TURN);
            dials += due.len();
            for peer in due {
                dialler.failed(peer, None, now);
            }
            now = now + Duration::from_millis(1);
        }
        // After the first round, 2,900 dials per second make about 86,000.
        assert!((40_000..100_000).contains(&dials), "{dials} dials in 30 s");
    }

    #[test]
    fn a_peer_whose_link_is_up_is_not_dialled() {
        let mut dialler = Dialler::new(2);
        dialler.dial_at(ServerId(0), Time::ZERO);
        dialler.stop(ServerId(0));
        assert_eq!(dialler.next(), None);
        assert!(dialler.due(Time::ZERO).is_empty());
    }
}
