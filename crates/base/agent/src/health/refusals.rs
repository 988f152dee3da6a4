//! Tells a lasting condition from a passing one, by the responses that clients get.
//!
//! The refusals of one kind of request form a *run*. A run is *lasting* once it has three refusals that span
//! three seconds. It ends five seconds after its last refusal. If no such request has been served since, it
//! may instead continue for a minute, so that a client that asks rarely and is always refused counts too.

use std::time::Duration;

use crate::text::printable;
use crate::time::Time;

/// The recent refusals at one place where requests are answered.
#[derive(Debug, Default)]
pub struct Refusals(Vec<Run>);

#[derive(Debug)]
pub(super) struct Run {
    pub(super) requests: String,
    /// The reason of the first refusal.
    pub(super) why: String,
    first_at: Time,
    pub(super) last_at: Time,
    count: u64,
    gap_max: Duration,
    has_served_since: bool,
}

const COUNT_MIN: u64 = 3;
const SPAN_MIN: Duration = Duration::from_secs(3);
const QUIET: Duration = Duration::from_secs(5);
const GAP_MAX: Duration = Duration::from_secs(60);
/// Clients choose the kinds of their requests, so the kinds beyond this number share one run.
const RUNS_MAX: usize = 16;
const OTHERS: &str = "requests";
const TEXT_CHARS_MAX: usize = 200;

impl Refusals {
    /// Notes that the service has refused a request, for a reason other than the client's own mistake.
    /// `requests` names the kind of the request, in the plural.
    pub fn refused(&mut self, now: Time, requests: &str, why: &str) {
        self.0.retain(|run| !run.has_ended(now));
        let is_known = self.0.iter().any(|run| run.requests == requests);
        let requests = if is_known || self.0.len() < RUNS_MAX { requests } else { OTHERS };
        match self.0.iter_mut().find(|run| run.requests == requests) {
            Some(run) => {
                run.gap_max = run.gap_max.max(now.since(run.last_at));
                (run.last_at, run.count, run.has_served_since) = (now, run.count + 1, false);
            }
            None => self.0.push(Run {
                requests: requests.to_owned(),
                why: printable(why.trim(), "").chars().take(TEXT_CHARS_MAX).collect(),
                first_at: now,
                last_at: now,
                count: 1,
                gap_max: Duration::ZERO,
                has_served_since: false,
            }),
        }
    }

    /// Notes that the service has served a request.
    pub fn served(&mut self, now: Time, requests: &str) {
        self.0.retain_mut(|run| {
            run.has_served_since |= run.requests == requests;
            !run.has_ended(now)
        });
    }

    /// Whether there are no recent refusals. [`Self::served`] then has no effect.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn lasting(&self, now: Time) -> impl Iterator<Item = &Run> {
        self.0.iter().filter(move |run| {
            // If the clients have stopped asking, nothing shows that the condition persists.
            let is_current = !run.has_ended(now) && now.since(run.last_at) <= QUIET.max(2 * run.gap_max);
            is_current && run.count >= COUNT_MIN && run.last_at.since(run.first_at) >= SPAN_MIN
        })
    }
}

impl Run {
    fn has_ended(&self, now: Time) -> bool {
        now.since(self.last_at) > if self.has_served_since { QUIET } else { GAP_MAX }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays one character per second: `x` is a refused put, `o` a served put, and `g` a served get. Returns
    /// the seconds in which a run is lasting.
    fn lasting(script: &str) -> Vec<u64> {
        let mut refusals = Refusals::default();
        let is_lasting = |(second, event): &(u64, char)| {
            let now = Time::since_start(Duration::from_secs(*second));
            match event {
                'x' => refusals.refused(now, "puts", "full"),
                'o' => refusals.served(now, "puts"),
                'g' => refusals.served(now, "gets"),
                _ => {}
            }
            refusals.lasting(now).count() > 0
        };
        (0..).zip(script.chars()).filter(is_lasting).map(|(second, _)| second).collect()
    }

    #[test]
    fn only_refusals_that_last_count() {
        assert_eq!(lasting("xxx.........."), [0; 0], "a burst");
        assert_eq!(lasting("xo.....xo.....xo.....x"), [0; 0], "three elections");
        assert_eq!(lasting("xxxx........."), [3, 4, 5, 6, 7, 8], "the clients have gone");
        assert_eq!(lasting("xoxoxooooooo"), [4, 5, 6, 7, 8, 9], "every other request fails");
        assert_eq!(lasting("xgggggggxgggggggxgggggggo"), [16, 17, 18, 19, 20, 21, 22, 23], "a rare client");
    }

    #[test]
    fn requests_of_ever_new_kinds_share_a_run() {
        let (mut refusals, mut now) = (Refusals::default(), Time::ZERO);
        for number in 0..100 {
            now = now + Duration::from_millis(100);
            refusals.refused(now, &format!("GET /{number}"), "no\x1b");
        }
        let lasting: Vec<_> = refusals.lasting(now).map(|run| (&*run.requests, &*run.why)).collect();
        assert_eq!((lasting, refusals.0.len()), (vec![(OTHERS, "no\\u{1b}")], RUNS_MAX + 1));
    }
}
