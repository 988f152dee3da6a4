//! Tells a bug from mere lateness.
//!
//! Brief holds happen on any machine, so each of their symptoms counts. Long ones also make sound tests miss
//! their deadlines. So their symptom counts only if the late thread must act for it: a thread that never
//! continues can only be missed. Unless the program has crashed, the symptom must also need its particular
//! line, at which the thread must be out of date, and not just waiting.
//!
//! **Invariant.** A failed assertion that needs long holds does not count if the experiments leave a doubt.

use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::Validity;
use ovid_engine::HoldPoint;
use ovid_search::{LateLine, Need, Symptom, progress_bar};
use ovid_shell::symptom_words;
use ovid_suites::{Durations, TestResult};

use super::approaches::{self, Approach};
use super::tally::{Finding, Tally};
use super::{Candidates, LateLines};
use crate::args::SystemArgs;
use crate::run::evidence::for_experiments;
use crate::run::{Recording, replay};
use crate::schedule::Case;
use crate::search::saved::Rate;

pub(super) struct FailedTry {
    case: Case,
    test: TestResult,
    kind: Kind,
    symptom: Option<Symptom>,
    pub(super) durations: Durations,
}

/// What the failures with one symptom have in common, even in different tests.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Of a race detector or a sanitizer.
    Report,
    /// With the words of the message's headline.
    Crash(String),
    Message(String),
}

/// The failure that is shown, unless a seed has one.
pub(crate) struct Confirmed {
    pub(crate) run: Recording,
    pub(crate) repeated: Option<Recording>,
    /// Among the tries of its line.
    pub(crate) rate: Rate,
}

impl FailedTry {
    pub(super) fn of(run: &Recording) -> Option<Self> {
        let test = run.evidence.failed_tests().next().filter(|it| it.refusal.is_none())?;
        let words = symptom_words(test.headline()).collect();
        let kind = match run.symptom.as_ref().filter(|_| run.validity == Validity::Invalid)? {
            Symptom::Sanitizer => Kind::Report,
            _ if test.has_crashed => Kind::Crash(words),
            _ => Kind::Message(words),
        };
        let (symptom, durations) = (run.symptom.clone(), run.evidence.durations.clone());
        Some(Self { case: run.case.clone(), test: test.clone(), kind, symptom, durations })
    }

    fn late(&self) -> &LateLine {
        self.case.late_line.as_ref().expect("a try has a late line")
    }

    fn recurs_in(&self, run: &Recording) -> bool {
        Self::of(run).is_some_and(|it| it.kind == self.kind)
    }
}

impl LateLines<'_> {
    /// Judges each symptom, except those that fail the seeds. Also returns the first failure that counts.
    pub(crate) fn conclude(
        &self,
        args: &SystemArgs,
        of_seeds: &[&Symptom],
    ) -> anyhow::Result<(Tally, Option<Confirmed>)> {
        let mut groups = SortedMap::<_, Vec<_>>::new();
        for failure in &self.failures {
            // Different tests often fail with the same general words, such as "assertion failed".
            let test = (failure.late().is_brief() && !failure.test.has_crashed).then_some(&failure.test.name);
            groups.entry((&failure.kind, test)).or_default().push(failure);
        }
        groups.retain(|_, group| group.iter().flat_map(|it| &it.symptom).all(|it| !of_seeds.contains(&it)));
        let (mut findings, mut first) = (Vec::new(), None);
        for group in groups.values().take_while(|_| !self.session.is_stopped()) {
            let failure = *group.iter().find(|it| it.late().is_brief()).unwrap_or(&group[0]);
            let mut lines: SortedSet<_> = group.iter().map(|it| it.late().line.clone()).collect();
            let mut replay = replay::without_hash(args, self.session.subject, &failure.case);
            let mut counts = false;
            if let Some(case) = self.case_of_bug(failure, &mut lines)? {
                let (run, repeated) = self.session.run_twice(&case)?;
                // Only a snapshot, or a limit on hangs, has made it fail otherwise.
                if !failure.recurs_in(&run) {
                    continue;
                }
                (replay, counts) = (replay::of(args, self.session.subject, &run), true);
                lines = [failure.late().line.clone()].into_iter().collect();
                first.get_or_insert(Confirmed { run, repeated, rate: self.rate_of(failure, group) });
            }
            findings.push(Finding { test: failure.test.clone(), lines, replay, counts });
        }
        Ok((Tally::new(&self.tries, findings), first))
    }

    fn candidates_of(&self, failure: &FailedTry) -> &Candidates {
        let target = &self.targets[&failure.case.selection.tests.first().cloned()];
        target.candidates.as_ref().expect("it has had tries")
    }

    fn rate_of(&self, failure: &FailedTry, group: &[&FailedTry]) -> Rate {
        let key =
            |it: &FailedTry| (it.case.selection.tests.clone(), it.late().line.clone(), it.late().longest);
        let failures = group.iter().filter(|it| key(it) == key(failure)).count() as u64;
        Rate { failures, runs: self.candidates_of(failure).record_of(failure.late()).1 }
    }

    /// A case with the failure, if that counts. Adds to the `lines` that have produced its symptom.
    fn case_of_bug(
        &self,
        failure: &FailedTry,
        lines: &mut SortedSet<String>,
    ) -> anyhow::Result<Option<Case>> {
        if failure.late().is_brief() || failure.kind == Kind::Report {
            return Ok(Some(failure.case.clone()));
        }
        let has_crashed = failure.test.has_crashed;
        if !has_crashed {
            let (approach, _) = self.candidates_of(failure).record_of(failure.late());
            if lines.len() > 1 || approach > Approach::Start {
                return Ok(None);
            } else if let Some(line) = self.other_line_of(failure)? {
                lines.insert(line);
                return Ok(None);
            }
        }
        let test_of = |run: &Recording| run.evidence.failed_tests().next().and_then(for_experiments);
        let least =
            self.session.least_holds(&failure.case, |run| failure.recurs_in(run), test_of, RUNS_MAX)?;
        let Some((point, least)) = least.and_then(|it| Some((it.case.hold_point?, it))) else {
            return Ok(has_crashed.then(|| failure.case.clone()));
        };
        let mut experiments = self.session.experiments_for_verdict(3);
        let mut lasting = |length| {
            let case = Case { hold_point: Some(HoldPoint { length, ..point }), ..least.case.clone() };
            anyhow::Ok(experiments.run(&case)?.map(|it| it.run))
        };
        let Some(endless) = lasting(ENDLESS)?.filter(|run| !failure.recurs_in(run)) else { return Ok(None) };
        if has_crashed {
            return Ok(Some(least.case));
        }
        // This trail begins shortly before the hold, so it shows better how the thread has come there.
        let approach = approaches::of(endless.threads.trail(), &self.harness).last().map(|it| it.approach);
        log::debug!("systems: reduced a try place={} {:?} {approach:?}", least.place, least.need);
        if least.need == Need::Delay || approach.is_none_or(|it| it > Approach::Start) {
            return Ok(None);
        }
        // A message whose figures grow with the hold measures the lateness, as a count of heartbeats does.
        let mut headlines = SortedSet::new();
        for halves in [3, 4] {
            let Some(run) =
                lasting(Duration::from_micros((point.length * halves / 2).as_micros().try_into()?))?
            else {
                return Ok(None);
            };
            let same = FailedTry::of(&run).filter(|it| it.kind == failure.kind);
            headlines.extend(same.map(|it| it.test.headline().to_owned()));
        }
        Ok((headlines.len() < 2).then_some(least.case))
    }

    /// Gives the same holds to other lines, and returns the first that produces the symptom too.
    fn other_line_of(&self, failure: &FailedTry) -> anyhow::Result<Option<String>> {
        let mut others = self.candidates_of(failure).controls();
        others.retain(|&line| line != failure.late().line);
        others.truncate(CONTROLS_MAX);
        let case = |place: usize| {
            let late = LateLine { line: others[place].to_owned(), ..failure.late().clone() };
            Case { late_line: Some(late), ..failure.case.clone() }
        };
        let bar = progress_bar("holding other lines", others.len(), 0);
        let found = self.session.first_try(others.len(), case, |_, run| failure.recurs_in(run), &bar)?;
        Ok(found.map(|(place, _)| others[place].to_owned()))
    }
}

const CONTROLS_MAX: usize = 8;
const RUNS_MAX: u32 = 30;
/// Longer than the deadlines within tests, and shorter than a runner's limit for a whole test.
const ENDLESS: Duration = Duration::from_secs(60);
