//! The lines of one test at which a late thread may matter, and the order of their tries.
//!
//! Each line of the user's gets brief holds. A lock that a slow test takes again and again also gets long
//! ones, without end. The bugs that need those follow an unlock or the start of a thread with no wait in
//! between: the thread acts on what it has seen before. So such lines get the most tries.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_engine::{Sighting, SourceLine};
use ovid_search::LateLine;

#[derive(Default)]
pub(super) struct Candidates {
    /// Just before the first of the lines runs.
    from: Time,
    all: Vec<Candidate>,
}

struct Candidate {
    line: String,
    longest: Duration,
    /// It gets one try for every so many of the most promising line.
    interval: u64,
    tries: u64,
    tries_max: u64,
}

/// What a trail shows about one line.
#[derive(Default)]
struct Visits {
    /// How often a thread has entered it, and how often it has taken a lock there.
    entries: u64,
    locks: u64,
    /// The most promising way in which a thread has come to it.
    approach: Approach,
    /// Whether another thread than the test's own has run it.
    is_concurrent: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Approach {
    /// The thread has just taken another lock, or the same one.
    AfterLock,
    /// The thread is new, or the trail has not seen it lately.
    Start,
    /// The thread has waited in the same function, so it could have been late anyway.
    AfterWait,
    #[default]
    Ordinary,
}

/// What a thread has done lately.
struct Actor<'a> {
    place: SourceLine<'a>,
    at_ns: u64,
    approach: Approach,
}

impl Candidates {
    /// `end` is that of the run. A test with only one thread has no candidates.
    pub(super) fn of(trail: &[Sighting], end: Duration) -> Self {
        let is_generated = |it: &Sighting| SourceLine::of(&it.place).file == GENERATED_BY_GO;
        let trail: Vec<_> = trail.iter().filter(|it| !is_generated(it)).collect();
        let Some(first) = trail.iter().find(|it| is_users(it)) else { return Self::default() };
        if trail.iter().map(|it| it.actor).collect::<SortedSet<_>>().len() < 2 {
            return Self::default();
        }
        // An interpreter finds a line only if it traps as it did for the trail.
        let from = ovid_engine::whole_microseconds(trail[0].at_ns.saturating_sub(WAIT_NS));
        let longest = end.saturating_sub(from.since(Time::ZERO)).min(LateLine::LONGEST);
        let longest = Duration::new(longest.as_secs(), longest.subsec_millis() * 1_000_000);
        let mut all = Vec::new();
        for (line, Visits { entries, locks, approach, is_concurrent }) in visits_by_line(&trail, first.actor) {
            let is_in_test = line.to_lowercase().contains("test");
            if locks >= LOCKS_MIN && is_concurrent && !is_in_test && longest >= SLOW_TEST {
                let interval = match approach {
                    Approach::AfterLock => 1,
                    Approach::Start | Approach::Ordinary => 2,
                    Approach::AfterWait => 4,
                };
                all.push(Candidate { line: line.clone(), longest, interval, tries: 0, tries_max: u64::MAX });
            }
            let interval = if locks > 0 || approach == Approach::Start { 2 } else { 6 };
            // A second try holds other visits than the first ones.
            let tries_max = entries.min(2);
            all.push(Candidate { line, longest: LateLine::BRIEF, interval, tries: 0, tries_max });
        }
        Self { from, all }
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|it| it.line.as_str())
    }

    /// The lines that get long holds, with the most promising first.
    pub(super) fn long_lines(&self) -> Vec<&str> {
        let mut long: Vec<_> = self.all.iter().filter(|it| it.longest > LateLine::BRIEF).collect();
        long.sort_by_key(|it| (it.interval, ovid_engine::hash(&it.line)));
        long.into_iter().map(|it| it.line.as_str()).collect()
    }

    /// How many tries with such holds a line has had.
    pub(super) fn tries_of(&self, late: &LateLine) -> u64 {
        self.all.iter().filter(|it| it.line == late.line && it.longest == late.longest).map(|it| it.tries).sum()
    }

    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.all.retain(|it| is_kept(&it.line));
    }

    /// No further tries follow.
    pub(super) fn end(&mut self) {
        for candidate in &mut self.all {
            candidate.tries_max = candidate.tries;
        }
    }

    pub(super) fn has_tries(&self) -> bool {
        self.all.iter().any(|it| it.tries < it.tries_max)
    }

    /// Takes the next try, and counts it among the `tries` of its line in all tests. Brief holds seldom show
    /// more in a second test, but long ones depend on what the test changes meanwhile.
    pub(super) fn next(&mut self, tries: &mut SortedMap<String, u64>) -> Option<LateLine> {
        let open = self.all.iter_mut().filter(|it| it.tries < it.tries_max);
        let next = open.min_by_key(|it| {
            let (in_all, is_brief) = (tries[&it.line], it.longest == LateLine::BRIEF);
            let done = if is_brief { in_all } else { it.tries };
            ((done + 1) * it.interval, is_brief, in_all, ovid_engine::hash(&it.line))
        })?;
        *tries.get_mut(&next.line).expect("the line is known") += 1;
        next.tries += 1;
        // The variant 0 holds the first visits. A long one gets other lengths in each test.
        let variant = if next.longest == LateLine::BRIEF { next.tries - 1 } else { tries[&next.line] };
        Some(LateLine { line: next.line.clone(), longest: next.longest, from: self.from, variant })
    }
}

/// `own_actor` is the test's own thread.
fn visits_by_line(trail: &[&Sighting], own_actor: u64) -> SortedMap<String, Visits> {
    let (mut lines, mut actors) = (SortedMap::<_, Visits>::new(), SortedMap::<_, Actor<'_>>::new());
    for sighting in trail.iter().filter(|it| is_users(it)) {
        let place = SourceLine::of(&sighting.place);
        let before = actors.get(&sighting.actor);
        let is_entry = before.is_none_or(|it| it.place != place);
        let approach = match before {
            Some(it) if sighting.at_ns < it.at_ns + WAIT_NS => it.approach,
            Some(it) if it.place.function == place.function => Approach::AfterWait,
            _ => Approach::Start,
        };
        let is_first = before.is_none_or(|it| sighting.at_ns >= it.at_ns + WAIT_NS);
        let visits = lines.entry(format!("{}:{}", place.file, place.line)).or_default();
        visits.entries += u64::from(is_entry);
        visits.locks += u64::from(sighting.lock.is_some());
        visits.is_concurrent |= sighting.actor != own_actor;
        if sighting.lock.is_some() || is_first {
            visits.approach = visits.approach.min(approach);
        }
        let approach = if sighting.lock.is_some() { Approach::AfterLock } else { approach };
        actors.insert(sighting.actor, Actor { place, at_ns: sighting.at_ns, approach });
    }
    lines
}

fn is_users(sighting: &Sighting) -> bool {
    !sighting.is_in_package && SourceLine::of(&sighting.place).line > 0
}

const GENERATED_BY_GO: &str = "_testmain.go";
/// A thread that is not seen for so long has waited.
const WAIT_NS: u64 = 1_000_000;
/// A lock that is taken less often belongs to a fixed sequence, whose order a test may leave to a long sleep.
const LOCKS_MIN: u64 = 4;
/// A quicker test has no timeouts that matter, beyond the stalls of the seeds.
const SLOW_TEST: Duration = Duration::from_millis(500);
