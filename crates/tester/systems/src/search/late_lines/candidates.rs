//! The lines of one test at which a late thread may matter, and the order of their tries.
//!
//! Each line of the user's gets brief holds. A lock that a slow test takes again and again also gets long
//! ones, without end, and its [`Approach`] says how often.

use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_engine::{Lateness, Sighting};
use ovid_search::LateLine;

use super::approaches::{self, Approach, WAIT_NS};
use super::harness::Harness;

#[derive(Default)]
pub(super) struct Candidates {
    /// Just before the first of the lines runs.
    from: Time,
    all: Vec<Candidate>,
}

struct Candidate {
    line: String,
    longest: Duration,
    approach: Approach,
    /// It gets one try for every so many of the most promising line.
    interval: u64,
    tries: u64,
    /// The variants that it has yet to get, with the next one last. `None` stands for ever new ones.
    left: Option<Vec<u64>>,
}

/// What a trail shows about one line.
struct Visits {
    /// How often a thread has entered it, and how often it has taken a lock or used a channel there.
    entries: u64,
    acquisitions: u64,
    /// The most promising way in which a thread has come to it.
    approach: Approach,
    /// Whether another thread than the test's own has run it outside the harness.
    may_be_long: bool,
    is_in_tested_package: bool,
}

impl Candidates {
    /// `end` is that of the run. A test with only one thread has no candidates.
    pub(super) fn of(trail: &[Sighting], end: Duration, harness: &Harness<'_>) -> Self {
        let lines = visits_by_line(trail, harness);
        let Some(first) = trail.iter().position(|it| harness.is_users(it)) else { return Self::default() };
        if trail[first..]
            .iter()
            .all(|it| it.actor == trail[first].actor || it.place.starts_with(GENERATED_BY_GO))
        {
            return Self::default();
        }
        // Python finds a line only if it traps as it did for its whole part of the trail.
        let first = trail[..first].iter().find(|it| it.runs_on).unwrap_or(&trail[first]);
        let from = ovid_engine::whole_microseconds(first.at_ns.saturating_sub(WAIT_NS));
        let longest = end.saturating_sub(from.since(Time::ZERO)).min(LateLine::LONGEST);
        let longest = Duration::new(longest.as_secs(), longest.subsec_millis() * 1_000_000);
        // Goroutines do not begin with threads, and Python waits until a new thread has begun.
        let has_own_threads =
            trail.iter().all(|it| !it.runs_on && it.actor == u64::from(it.thread_id.unsigned_abs()));
        let mut all = Vec::new();
        for (line, Visits { entries, acquisitions, approach, may_be_long, is_in_tested_package }) in lines {
            if acquisitions >= ACQUISITIONS_MIN && may_be_long && longest >= SLOW_TEST {
                let interval = match approach {
                    Approach::AfterUnlock => 1,
                    Approach::Start => 2,
                    Approach::AfterWait => 4,
                    Approach::InsideLock => 16,
                };
                let interval = if is_in_tested_package { interval } else { 8 * interval };
                all.push(Candidate { line: line.clone(), longest, approach, interval, tries: 0, left: None });
            }
            let interval = match approach {
                Approach::InsideLock => 8,
                _ if acquisitions > 0 => 1,
                Approach::Start => 2,
                _ => 3,
            };
            let variants = [
                // Python would trap until the end of the run for it.
                (Lateness::RANDOM, entries > 1 && !first.runs_on),
                (Lateness::REVERSED, has_own_threads),
                (Lateness::EACH_VISIT, true),
            ];
            let left = Some(variants.into_iter().filter(|it| it.1).map(|it| it.0).collect());
            all.push(Candidate { line, longest: LateLine::BRIEF, approach, interval, tries: 0, left });
        }
        Self { from, all }
    }

    /// The work of a try that is not counted otherwise: its snapshot, its traps and its verdict.
    pub(super) fn overhead(&self) -> Duration {
        let is_interpreted = |line: &str| INTERPRETED.iter().any(|extension| line.contains(extension));
        Duration::from_millis(if self.lines().any(is_interpreted) { 500 } else { 50 })
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|it| it.line.as_str())
    }

    /// The lines that get long holds. Those come first at which a thread is merely late.
    pub(super) fn controls(&self) -> Vec<&str> {
        let mut long: Vec<_> = self.all.iter().filter(|it| !it.is_brief()).collect();
        long.sort_by_key(|it| (it.approach != Approach::AfterWait, it.approach, it.interval));
        long.into_iter().map(|it| it.line.as_str()).collect()
    }

    /// How threads come to a line that has had such a try, and how many it has had.
    pub(super) fn record_of(&self, late: &LateLine) -> (Approach, u64) {
        let found = self.all.iter().find(|it| it.line == late.line && it.longest == late.longest);
        found.map(|it| (it.approach, it.tries)).expect("each try has its candidate")
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.all.retain(|it| is_kept(&it.line));
    }

    pub(super) fn has_tries(&self) -> bool {
        self.all.iter().any(Candidate::has_tries)
    }

    /// Takes the next try, and counts it among the `tries` of its line in all tests. Brief holds seldom show
    /// more in a second test, but long ones depend on what the test changes meanwhile.
    pub(super) fn next(&mut self, tries: &mut SortedMap<String, u64>) -> Option<LateLine> {
        let is_turn_of_brief = self.all.iter().map(|it| it.tries).sum::<u64>() % BRIEF_INTERVAL == 2;
        let open = self.all.iter_mut().filter(|it| it.has_tries());
        let next = open.min_by_key(|it| {
            let in_all = tries[&it.line];
            let done = if it.is_brief() { in_all } else { it.tries };
            (it.is_brief() != is_turn_of_brief, (done + 1) * it.interval, in_all, ovid_engine::hash(&it.line))
        })?;
        let in_all = tries.get_mut(&next.line).expect("the line is known");
        (*in_all, next.tries) = (*in_all + 1, next.tries + 1);
        let variant = next.left.as_mut().and_then(Vec::pop).unwrap_or(Lateness::RANDOM + *in_all - 1);
        Some(LateLine { line: next.line.clone(), longest: next.longest, from: self.from, variant })
    }
}

impl Candidate {
    fn has_tries(&self) -> bool {
        self.left.as_ref().is_none_or(|it| !it.is_empty())
    }

    fn is_brief(&self) -> bool {
        self.longest == LateLine::BRIEF
    }
}

fn visits_by_line(trail: &[Sighting], harness: &Harness<'_>) -> SortedMap<String, Visits> {
    let (arrivals, mut lines) = (approaches::of(trail, harness), SortedMap::new());
    // The test's own thread is the first to run a file of the tests.
    let Some(test) = arrivals.iter().find(|it| harness.has(it.place.file)).or(arrivals.first()) else {
        return lines;
    };
    for arrival in &arrivals {
        let visits =
            lines.entry(format!("{}:{}", arrival.place.file, arrival.place.line)).or_insert(Visits {
                entries: 0,
                acquisitions: 0,
                approach: arrival.approach,
                may_be_long: false,
                is_in_tested_package: Harness::package(arrival.place) == Harness::package(test.place),
            });
        visits.entries += u64::from(arrival.is_entry);
        visits.acquisitions += u64::from(arrival.acquires());
        visits.may_be_long |=
            arrival.sighting.actor != test.sighting.actor && !harness.has(arrival.place.file);
        // Later visits lack the places that the trail no longer shows.
        if visits.acquisitions <= 2 && arrival.acquires() {
            visits.approach = visits.approach.min(arrival.approach);
        }
    }
    lines
}

/// An interpreter must trap in all its code to find one line.
const INTERPRETED: [&str; 4] = [".py:", ".java:", ".kt:", ".scala:"];
/// Its `main` waits for the tests.
const GENERATED_BY_GO: &str = "_testmain.go";
/// A lock that is taken less often belongs to a fixed sequence, whose order a test may leave to a long sleep.
const ACQUISITIONS_MIN: u64 = 4;
/// A quicker test has no timeouts that matter, beyond the stalls of the seeds.
const SLOW_TEST: Duration = Duration::from_millis(500);
/// In a test with long holds, one try in so many has brief ones.
const BRIEF_INTERVAL: u64 = 4;
