//! Finds the cause of a failure that needs [`holds`](super::holds) of threads.
//!
//! A hold may only shift the timing of something else. So a *race* is claimed only if two runs with the same
//! hold differ in one line of another thread: the run fails if that line comes during the hold, and passes if
//! it comes just after. Both must stay so with a slightly longer hold, which a coincidence would hardly do.

use std::time::Duration;

use ovid_checkers::history::Validity;
use ovid_engine::{Frame, Sighting, SourceLine};

use super::experiments::{Experiments, RunsAtEdge};
use super::holds::{Need, Reduced, SWITCH, point_of, varied};
use super::{Recorded, Session};
use crate::bisection::{Answer, Edge};
use crate::case::Case;
use crate::cause::{Cause, Line, Place};
use crate::recording::Recording;
use crate::subject::Subject;

/// The line of another thread that must fall into the hold.
struct Rival<E, F> {
    place: String,
    /// Where that thread waits in the run that passes, and in the one that fails.
    passes_at: String,
    fails_at: Option<String>,
    /// Of the held thread, and of this one.
    stacks: Vec<Vec<Frame>>,
    passing: Recording<E, F>,
}

impl<S: Subject> Session<'_, S> {
    /// Replaces a repeatable failure and its rerun by those with the least holds, and explains it if a race
    /// or a stall is its cause. Returns a sentence about the holds, if it needs any.
    pub(super) fn explain_holds(
        &self,
        recording: &mut Recorded<S>,
        repeated: &mut Option<Recorded<S>>,
    ) -> anyhow::Result<Option<String>> {
        log::debug!("search: holds begin");
        let mut experiments = self.experiments(recording).within(RUNS_MAX);
        let (test, is_alone) =
            (recording.threads.failed_test.as_ref(), !self.subject.choices().has_time_limit());
        let Some(mut reduced) = experiments.reduce_holds(recording, test, is_alone)? else { return Ok(None) };
        let explained = experiments.explain(&mut reduced)?;
        let summary = summary(&reduced, explained.is_some());
        let least = &reduced.run.case;
        if (least.holds, least.hold_point) != (recording.case.holds, recording.case.hold_point) {
            let hold = reduced.run.selected_hold().cloned();
            let (mut run, rerun) = self.with_rerun(reduced.run)?;
            let is_same = run.symptom == recording.symptom && run.selected_hold() == hold.as_ref();
            if !is_same || rerun.as_ref().is_none_or(|it| it.hash != run.hash) {
                return Ok(None);
            }
            run.explanation = recording.explanation.take();
            (*recording, *repeated) = (run, rerun);
        }
        if let Some((cause, mut passing)) = explained {
            if let Some(partial) = passing.take_if(|it| it.is_partial) {
                passing = Some(self.run_once(&partial.case)?).filter(|it| it.validity == Validity::Valid);
            }
            recording.explanation = Some(experiments.conclude(cause, passing));
        }
        log::debug!("search: holds end");
        Ok(Some(summary))
    }
}

impl<S: Subject> Experiments<'_, S> {
    /// The cause, and the nearest run that passes.
    fn explain(
        &mut self,
        reduced: &mut Reduced<S::Evidence, S::Schedule>,
    ) -> anyhow::Result<Option<(Cause, Option<Recorded<S>>)>> {
        let run = &reduced.run;
        let (Need::Switch | Need::Stall, Some((host, hold))) = (reduced.need, run.threads.last_named_hold())
        else {
            return Ok(None);
        };
        let (length, at) = (point_of(run).length, shown(&hold.place));
        let mut cause = Cause {
            moment: Some(format!("{:.6}", seconds(hold.during_ns.start + 1000))),
            ..Cause::default()
        };
        let action = if length > SWITCH {
            format!("stands still for {}", millis(length))
        } else {
            "is preempted".to_owned()
        };
        let mut first = place("first", host, &hold.place, action);
        let shorter = reduced.shorter.as_ref().map(|it| millis(point_of(it).length));
        let shorter = shorter.map(|it| format!("The run passes if the thread stands still for only {it}."));
        if let Some(Rival { place: line, passes_at, fails_at, stacks, passing }) = self.find_rival(run)? {
            let mut second = place("second", host, &line, "runs meanwhile".to_owned());
            for (place, frames) in [&mut first, &mut second].into_iter().zip(&stacks) {
                place.stack = callers(place.line.as_ref(), frames);
            }
            cause.sentence = format!("a race between a thread at {at} and another at {}", shown(&line));
            cause.places = vec![first, second];
            let fails = fails_at.map(|it| format!(", but fails if it gets as far as {}", shown(&it)));
            cause.conditions.push(format!(
                "The run passes if the second thread waits for the first at {}{}.",
                shown(&passes_at),
                fails.unwrap_or_default()
            ));
            cause.conditions.extend(shorter.into_iter().chain(self.find_window(reduced)?));
            return Ok(Some((cause, Some(passing))));
        }
        cause.conditions.extend(shorter);
        // With a fault, the stall may only move the moment that the fault hits.
        if reduced.shorter.is_none() || !run.happened.faults.is_empty() {
            return Ok(None);
        }
        let seen = self.run(&Case { takes_stacks: true, ..run.case.clone() })?;
        let frames = seen.as_ref().and_then(|it| it.run.threads.stacks().first());
        first.stack = frames.map_or_default(|it| callers(first.line.as_ref(), it));
        cause.sentence = format!("a thread stalls for {} at {at}", millis(length));
        cause.places = vec![first];
        Ok(Some((cause, reduced.shorter.take())))
    }

    /// Lets the other threads get ever less far during the hold.
    fn find_rival(&mut self, run: &Recorded<S>) -> anyhow::Result<Option<Rival<S::Evidence, S::Schedule>>> {
        let seen: Vec<_> = run.threads.trail().iter().filter(|it| it.is_during_hold).collect();
        let lines = starts_of_lines(seen.iter().copied());
        // The threads wait at the start of this line, or nowhere after the last one.
        let waiting_at = |index: u64, extra: Duration| {
            let limit = usize::try_from(index).ok().and_then(|it| lines.get(it)).map(|it| it.number - 1);
            varied(run, |point| (point.rival_visits, point.length) = (limit, point.length + extra))
        };
        if lines.is_empty() {
            return Ok(None);
        }
        let RunsAtEdge { edge, other, .. } =
            self.bisect(Edge::new(lines.len() as u64, 0), None, |index| waiting_at(index, Duration::ZERO))?;
        let (index, sighting) = (usize::try_from(edge.beyond)?, lines[usize::try_from(edge.beyond)?]);
        let next = lines.get(index + 1);
        // After that, the thread may have run any line unseen.
        let is_spent = |site| seen.iter().filter(|it| it.site == site).count() >= Sighting::VISITS_MAX.into();
        if edge.fails != edge.beyond + 1
            || next.is_none() && lines.len() > 1 && seen.last().is_some_and(|it| is_spent(it.site))
        {
            return Ok(None);
        }
        let nearest = match other {
            None => self.run(&waiting_at(0, Duration::ZERO))?,
            other => other,
        };
        let Some(nearest) = nearest.filter(|it| it.answer == Answer::Passes) else { return Ok(None) };
        let seeing = Case { takes_stacks: true, ..waiting_at(edge.beyond, EXTRA) };
        let Some(seeing) = self.run(&seeing)?.filter(|it| it.answer == Answer::Passes) else {
            return Ok(None);
        };
        let Some(failing) = self.failing(&waiting_at(edge.fails, EXTRA))? else { return Ok(None) };
        let next = next.filter(|it| it.actor == sighting.actor).map(|it| it.place.as_str());
        // Python has run on to its next switch, and all lines up to there come at once.
        let ran_on = stop_of(&failing, 2).filter(|&at| {
            sighting.runs_on && next.is_some() && lines[index..].iter().any(|it| it.place == at)
        });
        Ok(Some(Rival {
            place: ran_on.unwrap_or(&sighting.place).to_owned(),
            passes_at: sighting.place.clone(),
            fails_at: ran_on.or(next).filter(|&it| it != sighting.place).map(str::to_owned),
            stacks: seeing.run.threads.stacks().to_vec(),
            passing: nearest.run,
        }))
    }

    /// Moves the hold to the thread's earlier and later lines, until the run passes.
    fn find_window(&mut self, reduced: &Reduced<S::Evidence, S::Schedule>) -> anyhow::Result<Vec<String>> {
        let visit = point_of(&reduced.run).visit;
        let Some(held) = reduced.trail.iter().find(|it| it.number == visit) else { return Ok(Vec::new()) };
        let lines = starts_of_lines(reduced.trail.iter().filter(|it| it.actor == held.actor));
        let earlier: Vec<_> = lines.iter().rev().filter(|it| it.number < visit).take(MOVES_MAX).collect();
        let later: Vec<_> = lines.iter().filter(|it| it.number > visit).take(MOVES_MAX).collect();
        let mut conditions = Vec::new();
        for (lines, is_earlier) in [(earlier, true), (later, false)] {
            let mut fails = shown(stop_of(&reduced.run, 1).unwrap_or(&held.place));
            for line in lines {
                let Some(found) = self.run(&varied(&reduced.run, |point| point.visit = line.number))? else {
                    break;
                };
                let Some(place) = stop_of(&found.run, 1).map(shown) else { break };
                if found.answer == Answer::Passes {
                    conditions.push(edge_of_window(&fails, &place, is_earlier));
                }
                if !found.fails() {
                    break;
                }
                fails = place;
            }
        }
        Ok(conditions)
    }
}

/// The place of the hold at the point (1), or of the first thread that has waited for it (2).
fn stop_of<E, F>(run: &Recording<E, F>, which: u64) -> Option<&str> {
    let number = run.case.holds? + which;
    run.threads.holds().rfind(|it| it.number == number).map(|it| it.place.as_str())
}

/// The run `fails` with the hold at one place, and `passes` with it at an earlier or a later one.
fn edge_of_window(fails: &str, passes: &str, is_earlier: bool) -> String {
    let (verb, side, from, to) =
        if is_earlier { ("opens", "before", passes, fails) } else { ("closes", "after", fails, passes) };
    let place = if from == to { format!("within {from}") } else { format!("between {from} and {to}") };
    format!("The first thread's window {verb} {place}: the run passes if it stops {side} that.")
}

fn summary<E, F>(reduced: &Reduced<E, F>, is_explained: bool) -> String {
    let count = reduced.run.threads.hold_count();
    let holds = if count == 1 {
        "one hold of a thread".to_owned()
    } else {
        format!("the last of {count} holds of threads")
    };
    let text = reduced.run.threads.holds().next_back().map_or("", |it| &it.text);
    match reduced.need {
        _ if is_explained => format!("It needs {holds}."),
        Need::Delay => format!("It needs {holds}, but only for the time that passes."),
        _ => format!("It needs {holds}, which may only shift its timing: {text}."),
    }
}

/// The first of each row of sightings of one thread at one line.
fn starts_of_lines<'a>(sightings: impl Iterator<Item = &'a Sighting>) -> Vec<&'a Sighting> {
    let mut lines: Vec<_> = sightings.collect();
    lines.dedup_by_key(|it| (it.actor, shown(&it.place)));
    lines
}

/// A place without its function, if it has a line.
fn shown(place: &str) -> String {
    match SourceLine::of(place) {
        SourceLine { line: 0, function, .. } => function.to_owned(),
        SourceLine { file, line, .. } => format!("{file}:{line}"),
    }
}

fn place(label: &str, host: &str, text: &str, action: String) -> Place {
    let source = SourceLine::of(text);
    let line = (source.line > 0).then(|| Line { place: shown(text), function: source.function.to_owned() });
    let action = if line.is_some() { action } else { format!("{action} at {}", shown(text)) };
    Place { label: label.to_owned(), host: host.to_owned(), line, action, stack: Vec::new() }
}

/// The calls that have led to a line. A runtime shows its stack a moment later, so that must still have the
/// line's function.
fn callers(line: Option<&Line>, frames: &[Frame]) -> Vec<Line> {
    let stack = Line::own(frames);
    let Some(line) = line else { return stack };
    let name = |it: &Line| it.function.rsplit(['.', ':']).next().unwrap_or_default().to_owned();
    let is_same = |it: &Line| it.place == line.place || !line.function.is_empty() && name(it) == name(line);
    stack.into_iter().skip_while(|it| !is_same(it)).skip(1).collect()
}

fn millis(length: Duration) -> String {
    let tenths = length.as_micros().div_ceil(100);
    if tenths >= 100 || tenths.is_multiple_of(10) {
        format!("{} ms", tenths.div_ceil(10))
    } else {
        format!("{}.{} ms", tenths / 10, tenths % 10)
    }
}

fn seconds(ns: u64) -> f64 {
    Duration::from_nanos(ns).as_secs_f64()
}

const RUNS_MAX: u32 = 45;
const EXTRA: Duration = Duration::from_micros(300);
/// In each direction.
const MOVES_MAX: usize = 3;
