//! When each test has run, and which tests an incident of the run concerns.
//!
//! A reader knows places in a runner's output or readings of its clock, which the caller turns into times. A
//! test without a known span may have run at any time during its part.
//!
//! If only the end of a test is known, as in TAP, it counts as running since the failure before it. The tests
//! that passed in between prove nothing: they may be its own assertions, or have run beside it, or a pipe may
//! have delayed their lines. A refused call thus excuses the first failure after it, and no other.

use std::ops::RangeInclusive;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use crate::reading::{Mark, Outcome, Reading, Span, TestResult};

/// Something that virtual time has done differently from Linux.
pub struct Difference {
    pub kind: DifferenceKind,
    pub during: RangeInclusive<Time>,
    pub thread: Option<String>,
}

pub enum DifferenceKind {
    /// A call of the suite has been refused, as this sentence says.
    Refused(String),
    /// The same on another host, which any later test may depend on.
    RefusedElsewhere(String),
    /// A call has failed that most programs only probe for.
    Missing(String),
    /// A call has failed at a read-only file, or at a limit of the host.
    Restricted(String),
    /// A file of invented figures has been read.
    Figures(String),
    /// An estimated resident size has been read, which many programs get along with other facts.
    ResidentSize(String),
    Computation,
    /// A folder has been listed in the order that this text shows.
    Listing(String),
}

/// A time in which a test has run without a pause.
pub struct Stretch<'a> {
    pub test: &'a str,
    pub from: Time,
    pub length: Duration,
    pub has_ended: bool,
}

/// Whose a difference is.
#[derive(Clone, Copy)]
enum Owner<'a> {
    /// The tests after which this thread is named.
    Thread(&'a str),
    /// The tests that ran at its time.
    Running,
    /// No test ran, so it was in an import or a fixture, which any later test may depend on.
    Setup,
}

impl Reading {
    /// Gives each failed test its times, and the differences that concern it. `part` is the time of the whole
    /// command, and `write_of` numbers the write that has completed a line of its output.
    pub fn date(
        &mut self,
        part: &RangeInclusive<Time>,
        time_of: impl Fn(Mark) -> Option<Time>,
        write_of: impl Fn(usize) -> usize,
        differences: &[Difference],
    ) {
        // A test may have replaced its clock.
        let time = |mark: Option<Mark>| mark.and_then(&time_of).filter(|at| part.contains(at));
        let mut times = SortedMap::<_, Vec<_>>::new();
        for Span { test, from, to } in &self.spans {
            let during = time(*from).unwrap_or(*part.start())..=time(*to).unwrap_or(*part.end());
            times.entry(test.as_str()).or_default().push(during);
        }
        let (mut from, mut next, mut last_write) = (*part.start(), *part.start(), None);
        for (test, line) in &self.failure_lines {
            // A buffer may have held back several failures.
            if last_write.replace(write_of(*line)) != Some(write_of(*line)) {
                from = next;
            }
            let to = time(Some(Mark::Line(*line))).unwrap_or(*part.end()).max(from);
            times.entry(test.as_str()).or_default().push(from..=to);
            // A write may take no time, so a call at the time of a line has come before it.
            next = to + Duration::from_nanos(1);
        }
        let busy = merged(times.values().flatten());
        let mut names_tests = SortedMap::new();
        let mut owners = Vec::new();
        for Difference { during, thread, .. } in differences {
            let thread = thread.as_deref().filter(|&thread| {
                *names_tests
                    .entry(thread)
                    .or_insert_with(|| self.tests.iter().any(|it| it.has_thread(thread)))
            });
            let next = busy.get(busy.partition_point(|it| it.end() < during.start()));
            let is_in_test = next.is_some_and(|it| it.contains(during.start()) && it.contains(during.end()));
            owners.push(thread.map_or(if is_in_test { Owner::Running } else { Owner::Setup }, Owner::Thread));
        }
        for test in self.tests.iter_mut().filter(|it| it.outcome == Outcome::Failed) {
            test.times = times.get(test.name.as_str()).cloned().unwrap_or_else(|| vec![part.clone()]);
            let names_refusal = test.names_any(&REFUSALS);
            for (difference, &owner) in differences.iter().zip(&owners) {
                test.weigh(difference, owner, names_refusal);
            }
        }
    }
}

impl Reading {
    /// Each stretch in which a test has run from a known moment on, and whether it has ended. `part` is the
    /// time of the command so far.
    pub fn stretches(
        &self,
        part: &RangeInclusive<Time>,
        time_of: impl Fn(Mark) -> Option<Time>,
    ) -> impl Iterator<Item = Stretch<'_>> {
        // A test may have replaced its clock.
        let time = move |mark: Mark| time_of(mark).filter(|at| part.contains(at));
        self.spans.iter().filter_map(move |Span { test, from, to }| {
            let end = to.map_or(Some(*part.end()), &time)?;
            let from = time((*from)?)?;
            Some(Stretch { test, from, length: end.since(from), has_ended: to.is_some() })
        })
    }

    /// Whether the rest of the part cannot change the result of a test that runs only once. A runner may add
    /// to a failure's message until the next test begins, or take it from the output of the whole part.
    pub fn is_past(&self, test: &str) -> bool {
        let Some(end) = self.spans.iter().find(|it| it.test == test).and_then(|it| it.to) else {
            return false;
        };
        let is_whole = |it: &TestResult| it.outcome != Outcome::Failed || !it.message.is_empty();
        self.tests.iter().any(|it| it.name == test && is_whole(it))
            && self.spans.iter().any(|it| it.test != test && it.from >= Some(end))
    }
}

impl TestResult {
    /// Whether a failed test has run without a pause, and was not repeated.
    pub fn has_run_once(&self) -> bool {
        self.times.len() == 1
    }

    /// Whether a failed test has run at some time of `during`.
    fn overlaps(&self, during: &RangeInclusive<Time>) -> bool {
        self.times.iter().any(|own| own.start() <= during.end() && during.start() <= own.end())
    }

    /// From the first start of a failed test to its last end.
    pub fn span(&self) -> Option<RangeInclusive<Time>> {
        let (starts, ends) = (self.times.iter().map(|it| *it.start()), self.times.iter().map(|it| *it.end()));
        Some(starts.min()?..=ends.max()?)
    }

    /// Rust's runner names a thread after its test, and Linux keeps the first bytes of that name.
    fn has_thread(&self, thread: &str) -> bool {
        let starts = self.name.match_indices([':', '.']).map(|(at, _)| at + 1);
        let mut ends = [0].into_iter().chain(starts).map(|at| &self.name[at..]);
        ends.any(|end| end == thread || thread.len() >= THREAD_NAME_BYTES && end.starts_with(thread))
    }

    fn names_any(&self, phrases: &[&str]) -> bool {
        let message = self.message.to_lowercase();
        phrases.iter().any(|words| message.contains(words))
    }

    fn weigh(&mut self, Difference { kind, during, .. }: &Difference, owner: Owner<'_>, names_refusal: bool) {
        let is_earlier = self.times.iter().any(|own| during.start() <= own.end());
        let is_own = self.overlaps(during) && !matches!(owner, Owner::Thread(name) if !self.has_thread(name));
        let refusal = match kind {
            DifferenceKind::Computation => return self.computes |= is_own && self.names_any(&CLOCKS),
            DifferenceKind::Listing(text) => {
                let is_new = is_own && self.listings.last() != Some(text);
                return self.listings.extend(is_new.then(|| text.clone()));
            }
            // A fixture that an earlier test has begun may be broken for this one too.
            DifferenceKind::Refused(text) => {
                (is_own || is_earlier && (names_refusal || matches!(owner, Owner::Setup))).then_some(text)
            }
            DifferenceKind::Restricted(text) => (is_earlier && self.names_any(&RESTRICTIONS)).then_some(text),
            DifferenceKind::Figures(text) => is_own.then_some(text),
            DifferenceKind::ResidentSize(text) => (is_own && self.names_any(&SIZES)).then_some(text),
            DifferenceKind::RefusedElsewhere(text) => is_earlier.then_some(text),
            DifferenceKind::Missing(text) => (is_earlier && names_refusal).then_some(text),
        };
        if self.refusal.is_none() || is_own && refusal.is_some() {
            self.refusal = refusal.cloned();
        }
    }
}

/// The union of some times, in order.
fn merged<'a>(times: impl Iterator<Item = &'a RangeInclusive<Time>>) -> Vec<RangeInclusive<Time>> {
    let mut times: Vec<_> = times.cloned().collect();
    times.sort_by_key(|it| *it.start());
    times.dedup_by(|next, last| {
        let touches = next.start() <= last.end();
        if touches {
            *last = *last.start()..=*last.end().max(next.end());
        }
        touches
    });
    times
}

const THREAD_NAME_BYTES: usize = 15;
/// Runners also compute in order to describe a failure, so a computation matters only beside such words.
const CLOCKS: [&str; 7] = ["time", "deadline", "elapsed", "duration", "clock", "perf_counter", "seconds"];
const SIZES: [&str; 2] = ["rss", "resident"];
const RESTRICTIONS: [&str; 4] = ["read-only file system", "erofs", "too many open files", "emfile"];
/// The C library's names for the errors of a refused call. Looser words, such as "unsupported", also occur in
/// ordinary failures.
const REFUSALS: [&str; 6] = [
    "operation not supported",
    "function not implemented",
    "not supported by protocol",
    "enosys",
    "enotsup",
    "eopnotsupp",
];
