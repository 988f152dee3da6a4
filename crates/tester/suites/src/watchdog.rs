//! Decides how long a part may run. It may go on while it makes progress, however long the suite is.
//!
//! | what its runner shows | progress | the limit without progress |
//! |---|---|---|
//! | a test that runs | a test starts or ends | [`Timeouts::test`] |
//! | only results | a result | [`Timeouts::silence`], since many tests may hide in a buffer |
//! | nothing yet | a new line of output | the same |
//!
//! **Invariant.** Every part ends. Progress without an end in sight lasts for [`Timeouts::total`], and only a
//! new minimum of the announced tests that are left renews that.

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

use crate::reading::{Mark, Reading};

#[derive(Clone, Copy)]
pub struct Timeouts {
    pub test: Duration,
    pub silence: Duration,
    pub total: Duration,
}

/// The timeout that has ended a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Test,
    Silence,
    /// Nothing has hung, so nothing is to blame.
    Total,
}

pub struct Watchdog {
    timeouts: Timeouts,
    /// No timeout counts from before this.
    origin: Time,
    progress_at: Time,
    /// When the number of announced tests that are left was last lower than ever, and that number.
    nearest_end: (Time, usize),
    due: Time,
    checks: usize,
    /// The time of the last check, and what it saw.
    checked_at: Time,
    steps: usize,
    lines: SortedSet<String>,
}

impl Timeouts {
    /// Servers make waiting expensive, so a suite that `has_servers` gets no minimum for its silence.
    pub fn new(test: Duration, has_servers: bool) -> Self {
        let silence = (SILENT_TESTS * test).max(if has_servers { Duration::ZERO } else { SILENCE_MIN });
        Self { test, silence, total: TOTAL_MIN.max(3 * silence) }
    }
}

impl Watchdog {
    /// The part has begun at `began`, and its timeouts count from `origin`.
    pub fn new(timeouts: Timeouts, began: Time, origin: Time) -> Self {
        Self {
            timeouts,
            origin,
            progress_at: origin,
            nearest_end: (origin, usize::MAX),
            due: origin + timeouts.test,
            checks: 0,
            checked_at: began,
            steps: 0,
            lines: SortedSet::new(),
        }
    }

    /// The time for the next [`Self::check`].
    pub fn due(&self) -> Time {
        self.due
    }

    /// `reading` is what the part has reported so far, and `tails` are the ends of its output streams.
    pub fn check(
        &mut self,
        now: Time,
        reading: &Reading,
        tails: &[String],
        time_of: impl Fn(Mark) -> Option<Time>,
    ) -> Option<Expiry> {
        let (steps, is_in_test) = (reading.steps(), reading.is_in_test());
        let lines: SortedSet<_> =
            tails.iter().flat_map(|tail| whole_lines(tail)).map(str::to_owned).collect();
        if steps != self.steps {
            // A test may have replaced its clock.
            let dated = reading.last_step(time_of).filter(|at| (self.checked_at..=now).contains(at));
            self.progress_at = dated.unwrap_or(now).max(self.origin);
        } else if steps == 0 && lines.iter().any(|line| !self.lines.contains(line)) {
            self.progress_at = now;
        }
        if (1..self.nearest_end.1).contains(&reading.not_run) {
            self.nearest_end = (now, reading.not_run);
        }
        (self.checked_at, self.steps, self.lines) = (now, steps, lines);
        self.checks += 1;

        let Timeouts { test, silence, total } = self.timeouts;
        let (expiry, timeout) = if is_in_test { (Expiry::Test, test) } else { (Expiry::Silence, silence) };
        let deadline = self.progress_at + timeout;
        if now >= deadline {
            return Some(expiry);
        } else if now >= self.nearest_end.0 + total && self.progress_at + test > now {
            return Some(Expiry::Total);
        }
        self.due = deadline.min(now + test);
        // Each check reads everything again. Growing intervals keep the sum linear.
        if self.checks >= PUNCTUAL_CHECKS {
            self.due = self.due.max(now + now.since(self.origin) / 8);
        }
        None
    }
}

impl Reading {
    /// It grows whenever a test or a subtest starts or ends.
    fn steps(&self) -> usize {
        let marks = self.spans.iter().map(|span| 1 + usize::from(span.to.is_some())).sum::<usize>();
        2 * self.tests.len() + self.unfinished.len() + marks + self.subtest_steps.len()
    }

    fn is_in_test(&self) -> bool {
        !self.unfinished.is_empty() || self.dated_tests().next().is_some()
    }

    /// The tests that run since a known moment.
    fn dated_tests(&self) -> impl Iterator<Item = &str> {
        self.spans.iter().filter(|it| it.from.is_some() && it.to.is_none()).map(|it| it.test.as_str())
    }

    /// The time of the last start or end of a test, if the runner that is at work dates them.
    fn last_step(&self, time_of: impl Fn(Mark) -> Option<Time>) -> Option<Time> {
        let dated: SortedSet<_> = self.dated_tests().collect();
        if dated.is_empty() || self.unfinished.iter().any(|name| !dated.contains(name.as_str())) {
            return None;
        }
        let marks = self.spans.iter().flat_map(|span| [span.from, span.to]);
        let mut marks = marks.chain(self.subtest_steps.iter().copied()).flatten();
        marks.try_fold(Time::ZERO, |last, mark| Some(last.max(time_of(mark)?)))
    }
}

/// A tail may begin in the middle of a line.
fn whole_lines(tail: &str) -> impl Iterator<Item = &str> {
    tail.lines().skip(usize::from(tail.lines().nth(LONG_TAIL_LINES).is_some()))
}

/// A silent runner gets the time of so many tests.
const SILENT_TESTS: u32 = 8;
const SILENCE_MIN: Duration = Duration::from_hours(2);
const TOTAL_MIN: Duration = Duration::from_hours(6);
const PUNCTUAL_CHECKS: usize = 64;
const LONG_TAIL_LINES: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::Outcome;

    const TIMEOUTS: Timeouts = Timeouts {
        test: Duration::from_secs(100),
        silence: Duration::from_secs(800),
        total: Duration::from_secs(5000),
    };

    /// How and in which second a part is ended. `state` gives its reading and its output at each second.
    fn expiry(state: impl Fn(u64) -> (Reading, String)) -> (Expiry, u64) {
        let mut watchdog = Watchdog::new(TIMEOUTS, Time::ZERO, Time::ZERO);
        let time_of = |mark| if let Mark::Clock(ns) = mark { Some(Time::from_nanos(ns)) } else { None };
        loop {
            let (now, second) = (watchdog.due(), watchdog.due().since(Time::ZERO).as_secs());
            let (reading, tail) = state(second);
            if let Some(expiry) = watchdog.check(now, &reading, &[tail], time_of) {
                assert!(watchdog.checks < 2 * PUNCTUAL_CHECKS);
                return (expiry, second);
            }
        }
    }

    fn passed(count: u64) -> Reading {
        let mut reading = Reading::default();
        (0..count).for_each(|number| reading.add(&number.to_string(), Outcome::Passed, ""));
        reading
    }

    /// Each test takes 30 s, and the one after `count` others has started.
    fn running(count: u64) -> Reading {
        let mut reading = passed(count);
        reading.begin_span("running", Some(Mark::Clock(count * 30_000_000_000)));
        reading.unfinished.insert("running".to_owned());
        reading
    }

    #[test]
    fn a_test_gets_its_timeout_from_its_own_start_whatever_it_prints() {
        assert_eq!(
            expiry(|second| (running((second / 30).min(11)), second.to_string())),
            (Expiry::Test, 430)
        );
    }

    #[test]
    fn the_marks_of_an_earlier_runner_do_not_date_a_test() {
        let state = |_| {
            let mut reading = running(0);
            reading.end_span("running", Some(Mark::Clock(1)));
            (reading, String::new())
        };
        assert_eq!(expiry(state), (Expiry::Test, 200));
    }

    #[test]
    fn output_is_progress_only_if_it_is_new_and_no_runner_reports() {
        assert_eq!(expiry(|_| (passed(0), String::new())), (Expiry::Silence, 800));
        let repeated = |second| "waiting\n".repeat(usize::try_from(second).unwrap());
        assert_eq!(expiry(|second| (passed(0), repeated(second))), (Expiry::Silence, 900));
        assert_eq!(expiry(|second| (passed(1), second.to_string())), (Expiry::Silence, 900));
        assert_eq!(expiry(|second| (passed(0), second.to_string())), (Expiry::Total, 5000));
    }

    #[test]
    fn only_announced_tests_outlast_the_total() {
        assert_eq!(expiry(|second| (passed(second / 30), String::new())), (Expiry::Total, 5000));
        let planned = |second: u64| {
            let count = (second / 30).min(999);
            (Reading { not_run: usize::try_from(999 - count).unwrap(), ..running(count) }, String::new())
        };
        assert!(matches!(expiry(planned), (Expiry::Test, 30_070..)));
        let repeated = |second: u64| {
            (Reading { not_run: usize::try_from(second % 7).unwrap(), ..passed(second / 30) }, String::new())
        };
        assert_eq!(expiry(repeated).0, Expiry::Total);
    }
}
