//! Tries each line of a plain suite alone, with threads that are late there and nowhere else.
//!
//! The holds of a seed are short and scattered, so they cancel each other. Many bugs need one thread to be
//! late at one line, and some for as long as a timeout. A seed's [`offer`] names the tests that have threads.
//! A run of each without holds shows its [`candidates`], and each of those gets *tries* from a snapshot. The
//! threads' [`approaches`] and the test's [`harness`] decide which. A failed try becomes one of the
//! [`findings`], which the [`tally`] reports.
//!
//! **Invariant.** Without `--budget`, the tries depend on counted work, and on neither the machine nor
//! `--jobs`.

mod approaches;
mod candidates;
mod findings;
mod harness;
mod offer;
mod tally;

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::Validity;
use ovid_engine::{HoldPoint, Lateness};
use ovid_search::{LateLine, Machine, Shard, Source, is_past, progress_bar};
use ovid_suites::Durations;

use self::candidates::Candidates;
use self::findings::FailedTry;
use self::harness::Harness;
pub(crate) use self::offer::Offer;
pub(crate) use self::tally::Tally;
use crate::args::SystemArgs;
use crate::run::{Recording, Session, machines};
use crate::schedule::Case;

pub(crate) struct LateLines<'a> {
    session: &'a Session<'a>,
    harness: Harness<'a>,
    seed: u64,
    shard: Shard,
    /// The host of the suite.
    host: u32,
    targets: SortedMap<Selected, Target>,
    left_out: SortedSet<String>,
    /// The work that the seeds have granted, and the part of it that is spent.
    allowance: Duration,
    spent: Duration,
    /// Set by `--late-tries`.
    tries_left: Option<usize>,
    /// How many tries each known line has had, in all tests.
    tries: SortedMap<String, u64>,
    failures: Vec<FailedTry>,
}

/// The one test that a try runs, or `None` for the whole suite.
type Selected = Option<String>;

#[derive(Default)]
struct Target {
    is_python: bool,
    /// `None` until it has had its run without holds.
    candidates: Option<Candidates>,
    /// The work of that run, and of all so far.
    work: Duration,
    spent: Duration,
    /// See [`Candidates::overhead`].
    overhead: Duration,
    /// The number of its tries, and the work that they have done after their snapshots.
    tries: u32,
    work_of_tries: Duration,
}

impl<'a> LateLines<'a> {
    pub(crate) fn new(args: &SystemArgs, session: &'a Session<'a>) -> Self {
        let (seed, shard, tries_left) = (args.search().first, args.shard, args.late_tries);
        let (targets, left_out, allowance, spent, tries, failures) = Default::default();
        let harness = Harness::new(session.subject);
        Self {
            session,
            harness,
            seed,
            shard,
            host: 0,
            targets,
            left_out,
            allowance,
            spent,
            tries_left,
            tries,
            failures,
        }
    }

    pub(crate) fn add(&mut self, Offer { work, host, tests, is_python }: Offer) {
        self.allowance += (work / 2).max(WORK_PER_SEED_MIN);
        self.host = host;
        for test in tests {
            self.targets.entry(test).or_insert_with(|| Target { is_python, ..Target::default() });
        }
    }

    /// A test that seeds fail needs no further search, until it is fixed.
    pub(crate) fn leave_out(&mut self, failed: SortedSet<String>) {
        self.left_out = failed;
    }

    /// Spends the work that the seeds have granted.
    pub(crate) fn resume(&mut self, deadline: Option<Instant>) -> anyhow::Result<()> {
        while self.spent < self.allowance && !is_past(deadline) && self.advance()? {}
        Ok(())
    }

    /// A deadline or a number of tries replaces the limit on their work.
    pub(crate) fn finish(&mut self, deadline: Option<Instant>) -> anyhow::Result<()> {
        if deadline.is_some() || self.tries_left.is_some() {
            self.allowance = Duration::MAX;
        }
        self.resume(deadline)
    }

    /// How long the tests of the failed tries have taken.
    pub(crate) fn durations(&self) -> impl Iterator<Item = &Durations> {
        self.failures.iter().map(|it| &it.durations)
    }

    /// Gives some tries to the test that has had the least work. Returns false if none is left.
    fn advance(&mut self) -> anyhow::Result<bool> {
        let open =
            self.targets.iter().filter(|(_, it)| it.candidates.as_ref().is_none_or(Candidates::has_tries));
        let is_left_out = |selected: &Selected| {
            selected.as_ref().map_or(!self.left_out.is_empty(), |test| self.left_out.contains(test))
        };
        let next = open
            .filter(|(selected, _)| !is_left_out(selected))
            .min_by_key(|(selected, it)| (it.spent, ovid_engine::hash(selected)));
        let Some((selected, target)) =
            next.filter(|_| self.tries_left != Some(0) && !self.session.is_stopped())
        else {
            return Ok(false);
        };
        let selected = selected.clone();
        if target.candidates.is_none() {
            self.survey(&selected)?;
        }
        let target = self.targets.get_mut(&selected).expect("no target is removed");
        let each = target.work_of_tries.checked_div(target.tries).unwrap_or(target.work) + target.overhead;
        let count = BATCH_WORK.min(self.allowance.saturating_sub(self.spent)).as_millis() / each.as_millis();
        let candidates = target.candidates.as_mut().expect("it has had its survey");
        let lines: Vec<_> = (0..count.max(BATCH_MIN))
            .take(self.tries_left.unwrap_or(usize::MAX))
            .map_while(|_| candidates.next(&mut self.tries))
            .collect();
        self.tries_left = self.tries_left.map(|left| left - lines.len());
        let (is_python, plain) = (target.is_python, self.plain_case(&selected));
        let case = |late: LateLine| {
            // Python's traps end with the last hold, and the rest of the runner would take thousands.
            let holds = (is_python && late.variant == Lateness::EACH_VISIT).then_some(1);
            Case { late_line: Some(late), holds, ..plain.clone() }
        };
        let cases: Vec<_> = lines.into_iter().map(case).collect();
        self.run_tries(&selected, &cases).map(|()| true)
    }

    /// The case that all tries of a test vary.
    fn plain_case(&self, selected: &Selected) -> Case {
        let mut case = self.session.case(self.seed);
        if self.targets[selected].is_python {
            // On the plain machine, the runner's start would take no time, so no snapshot could follow it.
            let fixed = case.machine.or(self.session.subject.machines.fixed);
            case.machine = fixed.or(Machine::default().with(Source::Speed, 1));
        }
        case.machine = machines::base(self.session.subject, case.machine);
        case.selection.tests = selected.iter().cloned().collect();
        case
    }

    /// Learns the candidates of a test. One that fails here needs the other tests, or needs no hold.
    fn survey(&mut self, selected: &Selected) -> anyhow::Result<()> {
        let length = Duration::from_secs(3600);
        let point = HoldPoint { host: self.host, from_ns: 0, visit: 0, length, rival_visits: None };
        let case = Case { holds: Some(0), hold_point: Some(point), ..self.plain_case(selected) };
        let bar = progress_bar("listing the lines of a test's threads", 1, 0);
        let (_, run) =
            self.session.first_try(1, |_| case.clone(), |_, _| true, &bar)?.expect("any run is wanted");
        let is_alone = selected.is_none() || !run.evidence.has_run_others;
        let mut candidates = Candidates::default();
        if !is_alone {
            // The runner cannot leave tests out.
            for (_, target) in self.targets.iter_mut().filter(|(test, _)| test.is_some()) {
                target.candidates.get_or_insert_default();
            }
            self.targets.entry(None).or_default();
        } else if run.validity == Validity::Valid && run.evidence.gap.is_none() {
            candidates =
                Candidates::of(run.threads.trail(), Duration::from_secs_f64(run.seconds()), &self.harness);
        }
        for line in candidates.lines() {
            self.tries.entry(line.to_owned()).or_default();
        }
        let (overhead, Shard { index, count }) = (candidates.overhead(), self.shard);
        candidates.retain(|line| ovid_engine::hash(&line) % u64::from(count) == u64::from(index));
        let target = self.targets.get_mut(selected).expect("no target is removed");
        (target.candidates, target.work, target.overhead) = (Some(candidates), run.work, overhead);
        self.charge(selected, run.work + overhead);
        Ok(())
    }

    fn run_tries(&mut self, selected: &Selected, cases: &[Case]) -> anyhow::Result<()> {
        if cases.is_empty() {
            return Ok(());
        }
        let results = Mutex::new(SortedMap::new());
        let note = |place, run: &Recording| {
            let result = (run.evidence.work_after_point, FailedTry::of(run));
            log::debug!(
                "systems: tried a line late={:?} holds={} work={:?} {:?}",
                run.case.late_line,
                run.threads.holds().count(),
                result.0,
                run.symptom
            );
            results.lock().unwrap_or_else(PoisonError::into_inner).insert(place, result);
            false
        };
        let bar = progress_bar("trying threads that are late at one line", cases.len(), 0);
        self.session.first_try(cases.len(), |place| cases[place].clone(), note, &bar)?;
        let target = self.targets.get_mut(selected).expect("no target is removed");
        let (mut total, mut start) = (Duration::ZERO, Duration::MAX);
        for (work, failure) in results.into_inner().unwrap_or_else(PoisonError::into_inner).into_values() {
            (target.tries, target.work_of_tries) = (target.tries + 1, target.work_of_tries + work);
            total += work + target.overhead;
            // The tries share the runner's start, which is what the survey has done beyond each of them.
            start = start.min(target.work.saturating_sub(work));
            self.failures.extend(failure);
        }
        self.charge(selected, total + start);
        Ok(())
    }

    fn charge(&mut self, selected: &Selected, work: Duration) {
        self.targets.get_mut(selected).expect("no target is removed").spent += work;
        self.spent += work;
    }
}

/// The tries get half as much work as the seeds. A small suite has more lines than that would pay for.
const WORK_PER_SEED_MIN: Duration = Duration::from_millis(300);
/// A test gets about so much work before the next one has its turn.
const BATCH_WORK: Duration = Duration::from_secs(2);
const BATCH_MIN: u128 = 2;
