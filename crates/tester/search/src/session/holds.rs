//! Finds the least holds of threads that a failure needs.
//!
//! Leaving out a hold moves all later ones, so a failure survives only the removal of its last holds.
//! Bisection finds the *decisive* one that way. A [`HoldPoint`] then takes its place, which an experiment can
//! shorten and move. In a plain suite, that hold often suffices alone.

use std::ops::RangeInclusive;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::{Hold, HoldPoint, Sighting, SourceLine};

use super::experiments::{Experiment, Experiments, RunsAtEdge};
use super::{Recorded, Session};
use crate::bisection::{Answer, Edge, bisect_by};
use crate::case::Case;
use crate::excerpt::Excerpt;
use crate::recording::Recording;
use crate::recording::threads::FailedTest;
use crate::subject::Subject;

/// The smallest run that was found to fail. Without its last hold, it does not.
#[derive(Clone, Debug)]
pub struct LeastHolds<F> {
    pub case: Case<F>,
    pub need: Need,
    /// The holds that it has during the failed test, or else in all. Earlier ones may be needless.
    pub count: usize,
    pub total: Duration,
    /// For how long some thread has been held, without a break, when the decisive hold ends.
    pub unbroken: Duration,
    /// The place and the length of the decisive hold, such as `wakeup_test.go:27 in wakeup.produce`.
    pub place: String,
    pub length: Duration,
}

/// What the experiments have shown about the decisive hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Other threads must run while one is at this place. A millisecond suffices.
    Switch,
    /// A thread must stand still at this place for about this long.
    Stall,
    /// Only time must pass: the failure stays if the hold is elsewhere, or if no other thread uses it.
    Delay,
    /// Varying the hold has shown none of these, or the budget has ended.
    Unknown,
}

/// A failing run whose last hold is decisive.
pub(super) struct Reduced<E, F> {
    pub(super) run: Recording<E, F>,
    pub(super) need: Need,
    /// If the run has a point, the trail that it would have without a hold there.
    pub(super) trail: Vec<Sighting>,
    /// A run with a somewhat shorter hold that passes.
    pub(super) shorter: Option<Recording<E, F>>,
}

impl<S: Subject> Session<'_, S> {
    /// Returns `None` if the case does not fail, if it needs no hold, or if the budget ends too early to
    /// tell. It takes about 10 to 15 runs. `test_of` finds the failed test in a run that `fails`.
    pub fn least_holds(
        &self,
        case: &Case<S::Schedule>,
        fails: impl Fn(&Recorded<S>) -> bool,
        test_of: impl Fn(&Recorded<S>) -> Option<FailedTest>,
        runs_max: u32,
    ) -> anyhow::Result<Option<LeastHolds<S::Schedule>>> {
        let judge = |run: &Recorded<S>| if fails(run) { Answer::SameFailure } else { Answer::Passes };
        let mut experiments = Experiments::new(self, judge, runs_max);
        let Some(failed) = experiments.failing(case)? else { return Ok(None) };
        let is_alone = !self.subject.choices().has_time_limit();
        let reduced = experiments.reduce_holds(&failed, test_of(&failed).as_ref(), is_alone)?;
        Ok(reduced.and_then(|it| it.summary(test_of(&it.run).as_ref().map(|test| &test.during))))
    }
}

impl<E, F: Clone> Reduced<E, F> {
    fn summary(&self, during: Option<&RangeInclusive<Time>>) -> Option<LeastHolds<F>> {
        let last = self.run.threads.holds().next_back()?;
        let holds = self.run.threads.holds().filter(|it| it.number == last.number || overlaps(it, during));
        let lengths: Vec<_> = holds.map(length_of).collect();
        let mut since_ns = last.during_ns.start;
        for hold in self.run.threads.holds().rev() {
            if hold.during_ns.end + MARGIN_NS >= since_ns {
                since_ns = since_ns.min(hold.during_ns.start);
            }
        }
        Some(LeastHolds {
            case: self.run.case.clone(),
            need: self.need,
            count: lengths.len(),
            total: lengths.iter().sum(),
            unbroken: Duration::from_nanos(last.during_ns.end - since_ns),
            place: last.place.clone(),
            length: length_of(last),
        })
    }
}

impl<S: Subject> Experiments<'_, S> {
    /// `is_alone` says that no request or fault has a time of its own, which earlier holds would have met.
    /// All further runs may be partial.
    pub(super) fn reduce_holds(
        &mut self,
        failed: &Recorded<S>,
        test: Option<&FailedTest>,
        is_alone: bool,
    ) -> anyhow::Result<Option<Reduced<S::Evidence, S::Schedule>>> {
        let Some((host, last)) = failed.threads.last_hold() else { return Ok(None) };
        let during = test.map(|it| &it.during);
        self.excerpt = Some(Excerpt { test: test.and_then(|it| it.name.clone()), unlimited_until: None });
        if let Some(point) = failed.case.hold_point {
            let survey =
                self.survey(&failed.case, failed.case.holds.unwrap_or(0), point.host, window_of(point))?;
            let (Some(trail), Some(run)) = (survey, self.failing(&failed.case)?) else { return Ok(None) };
            return self.classify(run, trail).map(Some);
        }
        let mut alone = None;
        if is_alone {
            // The earlier holds have postponed the test.
            let start_ns = during.map_or(0, |it| it.start().as_nanos());
            let earlier = failed.threads.holds().filter(|it| it.during_ns.start < start_ns);
            let from_ns =
                start_ns.saturating_sub(earlier.map(|it| it.during_ns.end - it.during_ns.start).sum());
            let end_ns = during.map_or(last.during_ns.end, |it| it.end().as_nanos());
            let Some(trail) = self.survey(&failed.case, 0, host, from_ns..=end_ns)? else { return Ok(None) };
            alone = Some((Case { holds: Some(0), ..failed.case.clone() }, from_ns, trail));
        } else if self.run(&Case { holds: Some(0), ..failed.case.clone() })?.is_none_or(|it| it.fails()) {
            return Ok(None);
        }
        let Some(decided) = self.find_decisive(failed, during)? else { return Ok(None) };
        let Some((host, hold)) = decided.threads.last_hold() else { return Ok(None) };
        if let Some(unheld) = alone {
            // If the holds have only added up, one that is as long as all of them does the same.
            let all = decided.threads.holds().filter(|it| it.number == hold.number || overlaps(it, during));
            let mut summed = hold.clone();
            summed.during_ns.end =
                hold.during_ns.start + all.map(|it| it.during_ns.end - it.during_ns.start).sum::<u64>();
            for candidate in [hold].into_iter().chain((summed != *hold).then_some(&summed)) {
                if let Some(run) = self.hold_alone(&unheld, (host, candidate))? {
                    return self.classify(run, unheld.2).map(Some);
                }
            }
        }
        Ok(Some(match self.replace(&decided.case, host, hold)? {
            Some((run, trail)) => self.classify(run, trail)?,
            None => Reduced { run: decided, need: Need::Unknown, trail: Vec::new(), shorter: None },
        }))
    }

    /// The run of a case, if it has the same failure.
    pub(super) fn failing(&mut self, case: &Case<S::Schedule>) -> anyhow::Result<Option<Recorded<S>>> {
        Ok(self.run(case)?.filter(Experiment::fails).map(|it| it.run))
    }

    /// The trail of a run with only its first holds, unless that fails too.
    fn survey(
        &mut self,
        case: &Case<S::Schedule>,
        count: u64,
        host: u32,
        during_ns: RangeInclusive<u64>,
    ) -> anyhow::Result<Option<Vec<Sighting>>> {
        let length = Duration::from_nanos(during_ns.end().saturating_sub(*during_ns.start()));
        let point = HoldPoint { host, from_ns: *during_ns.start(), visit: 0, length, rival_visits: None };
        let found = self.run(&Case { holds: Some(count), hold_point: Some(point), ..case.clone() })?;
        Ok(found.filter(|it| !it.fails()).map(|it| it.run.threads.trail().to_vec()))
    }

    /// A run that fails with its first holds, but not with one less. It does not fail without any.
    fn find_decisive(
        &mut self,
        failed: &Recorded<S>,
        during: Option<&RangeInclusive<Time>>,
    ) -> anyhow::Result<Option<Recorded<S>>> {
        let with = |count| Case { holds: Some(count), ..failed.case.clone() };
        let before = |at: &Time| {
            let earlier = failed.threads.holds().take_while(|it| it.during_ns.start < at.as_nanos());
            earlier.last().map_or(0, |it| it.number)
        };
        // A hold after the test cannot have made it fail.
        let count = during.map_or(failed.threads.hold_count(), |it| before(it.end()));
        let guess = if failed.case.holds == Some(count) {
            count - 1
        } else {
            during.map_or(0, |it| before(it.start()))
        };
        let first =
            during.and_then(|it| failed.threads.holds().find(|hold| hold.number > before(it.start())));
        self.share_until(first);
        let found = self.bisect(Edge::new(count, 0), Some(guess), with);
        self.share_until(None);
        let RunsAtEdge { edge, failing, .. } = found?;
        match failing {
            _ if edge.fails != edge.beyond + 1 => Ok(None),
            Some(run) => Ok(Some(run)),
            None => self.failing(&with(edge.fails)),
        }
    }

    /// Lets the runs that have this hold share a snapshot from just before it.
    fn share_until(&mut self, hold: Option<&Hold>) {
        // A step that begins before the snapshot must not reach the hold.
        let start_of = |hold: &Hold| Time::from_nanos(hold.during_ns.start.saturating_sub(2 * MARGIN_NS));
        if let Some(excerpt) = &mut self.excerpt {
            excerpt.unlimited_until = hold.map(|it| (it.number, start_of(it)));
        }
    }

    /// Holds a thread only where `hold` was, at the first visit or else at the last. `unheld` has the start
    /// of its trail.
    fn hold_alone(
        &mut self,
        (unheld, from_ns, trail): &(Case<S::Schedule>, u64, Vec<Sighting>),
        (host, hold): (u32, &Hold),
    ) -> anyhow::Result<Option<Recorded<S>>> {
        let has_site = trail.iter().any(|it| Some(it.site) == hold.site);
        let is_same =
            |it: &&Sighting| if has_site { Some(it.site) == hold.site } else { it.place == hold.place };
        let mut visits = trail.iter().filter(is_same);
        for sighting in [visits.next(), visits.next_back()].into_iter().flatten() {
            let point = point_for(hold, host, *from_ns, sighting);
            if let Some(run) = self.failing(&Case { hold_point: Some(point), ..unheld.clone() })? {
                return Ok(Some(run));
            }
        }
        Ok(None)
    }

    /// Replaces only the last hold of a case by a point. Returns that run if it fails, and the trail.
    fn replace(
        &mut self,
        case: &Case<S::Schedule>,
        host: u32,
        hold: &Hold,
    ) -> anyhow::Result<Option<(Recorded<S>, Vec<Sighting>)>> {
        let (count, start_ns) = (hold.number - 1, hold.during_ns.start);
        let from_ns = start_ns.saturating_sub(MARGIN_NS);
        let Some(trail) = self.survey(case, count, host, from_ns..=start_ns + MARGIN_NS)? else {
            return Ok(None);
        };
        let own = || trail.iter().filter(|it| it.thread_id == hold.thread_id);
        let later = || own().filter(|it| it.at_ns >= start_ns);
        // A place traps only a few times, and a hold at an unlock or a new connection is at none.
        let sighting = later()
            .find(|it| Some(it.site) == hold.site && it.at_ns == start_ns)
            .or_else(|| {
                later().find(|it| hold.site.is_some() && it.place == hold.place && it.at_ns == start_ns)
            })
            .or_else(|| own().rfind(|it| Some(it.site) == hold.site && it.at_ns < start_ns))
            .or_else(|| later().next());
        let Some(point) = sighting.map(|it| point_for(hold, host, from_ns, it)) else { return Ok(None) };
        let run = self.failing(&Case { holds: Some(count), hold_point: Some(point), ..case.clone() })?;
        Ok(run.map(|run| (run, trail)))
    }

    /// Shortens the hold at the run's point, and finds out whether its place matters.
    fn classify(
        &mut self,
        run: Recorded<S>,
        trail: Vec<Sighting>,
    ) -> anyhow::Result<Reduced<S::Evidence, S::Schedule>> {
        let mut reduced = Reduced { run, need: Need::Unknown, trail, shorter: None };
        let whole = Edge::new(u64::try_from(point_of(&reduced.run).length.as_micros())?, 0);
        let edge = bisect_by(whole, next_length_us, |length_us| {
            let case = varied(&reduced.run, |point| point.length = Duration::from_micros(length_us));
            let Some(Experiment { answer, run }) = self.run(&case)? else { return Ok(None) };
            match answer {
                Answer::SameFailure => reduced.run = run,
                Answer::Passes => reduced.shorter = Some(run),
                Answer::FailsOtherwise => reduced.shorter = None,
            }
            anyhow::Ok(Some(answer))
        })?;
        if next_length_us(edge).is_some() {
            return Ok(reduced);
        }
        let point = point_of(&reduced.run);
        let (controls, need) = if point.length > SWITCH {
            let elsewhere = elsewhere(&reduced.trail, point.visit).into_iter();
            (elsewhere.map(|visit| varied(&reduced.run, |it| it.visit = visit)).collect(), Need::Stall)
        } else {
            (vec![varied(&reduced.run, |it| it.rival_visits = Some(0))], Need::Switch)
        };
        for control in &controls {
            let Some(found) = self.run(control)? else { return Ok(reduced) };
            if found.fails() {
                // A brief hold after others may be the last of several switches.
                let is_unclear = need == Need::Switch && reduced.run.case.holds != Some(0);
                return Ok(Reduced { need: if is_unclear { Need::Unknown } else { Need::Delay }, ..reduced });
            }
        }
        Ok(Reduced { need, ..reduced })
    }
}

/// The case of a run that has a point, with a change to that.
pub(super) fn varied<E, F: Clone>(run: &Recording<E, F>, change: impl FnOnce(&mut HoldPoint)) -> Case<F> {
    let mut point = point_of(run);
    change(&mut point);
    Case { hold_point: Some(point), ..run.case.clone() }
}

pub(super) fn point_of<E, F>(run: &Recording<E, F>) -> HoldPoint {
    run.case.hold_point.expect("the run has a point")
}

fn point_for(hold: &Hold, host: u32, from_ns: u64, sighting: &Sighting) -> HoldPoint {
    let length =
        Duration::from_micros(hold.during_ns.end.saturating_sub(hold.during_ns.start).div_ceil(1000));
    HoldPoint { host, from_ns, visit: sighting.number, length: length.max(SWITCH), rival_visits: None }
}

fn window_of(point: HoldPoint) -> RangeInclusive<u64> {
    point.from_ns..=point.from_ns + WINDOW_NS
}

/// The visits of the same thread just before and after its latest and its next wait, at other lines.
fn elsewhere(trail: &[Sighting], visit: u32) -> Vec<u32> {
    let Some(index) = trail.iter().position(|it| it.number == visit) else { return Vec::new() };
    let (held, here) = (&trail[index], SourceLine::of(&trail[index].place));
    let is_apart = |it: &&Sighting| {
        let there = SourceLine::of(&it.place);
        let is_near =
            there.file == here.file && there.line.abs_diff(here.line) <= NEAR_LINES && here.line > 0;
        it.actor == held.actor
            && it.at_ns.abs_diff(held.at_ns) > MARGIN_NS
            && it.place != held.place
            && !is_near
    };
    let visits = [trail[index..].iter().find(is_apart), trail[..index].iter().rfind(is_apart)];
    visits.into_iter().flatten().map(|it| it.number).collect()
}

/// The length of the next hold to try, unless the shortest that fails is known within a sixth. A mere switch
/// comes first, and then the geometric mean with two significant digits.
fn next_length_us(edge @ Edge { fails, beyond: passes, .. }: Edge) -> Option<u64> {
    let mean = passes.saturating_mul(fails).isqrt();
    let unit = 10_u64.pow(mean.max(10).ilog10() - 1);
    let length = if passes == 0 { SWITCH_US } else { mean / unit * unit };
    (fails > passes + passes / 6 && edge.surrounds(length)).then_some(length)
}

fn length_of(hold: &Hold) -> Duration {
    Duration::from_nanos(hold.during_ns.end - hold.during_ns.start)
}

fn overlaps(hold: &Hold, during: Option<&RangeInclusive<Time>>) -> bool {
    during.is_none_or(|it| {
        hold.during_ns.start <= it.end().as_nanos() && it.start().as_nanos() <= hold.during_ns.end
    })
}

/// The shortest hold that is tried. A sleeping thread of Go needs a part of it to take over a goroutine.
pub(super) const SWITCH: Duration = Duration::from_micros(SWITCH_US);
const SWITCH_US: u64 = 1000;
const MARGIN_NS: u64 = 1_000_000;
const WINDOW_NS: u64 = 1_000_000_000;
/// A window of a race may span a few lines.
const NEAR_LINES: u64 = 3;
