//! Explains a failure without a fault: it finds the call from which on other schedules fail too.

use ovid_agent::text::plural;
use ovid_agent::time::Time;
use ovid_search::{Answer, Cause, Edge, Reseed, Reseeded, bisect, exact_seconds};

use super::exact_runs::ExactRuns;
use super::narrowing::Oracle as _;
use super::places::Site;
use crate::run::{Explanation, Recording, Session};
use crate::schedule::Case;

pub(super) fn explain(session: &Session<'_>, failed: &Recording) -> anyhow::Result<Option<Explanation>> {
    if session.subject.servers.is_empty() {
        return Ok(None);
    }
    let mut runs = ExactRuns::new(session, failed);
    let schedules = plural(SCHEDULES, "other schedule");
    let mut passing = None;
    match continue_from(&mut runs, failed.began, &mut passing)? {
        Some(Answer::SameFailure) => {
            let conditions =
                vec![format!("It also fails with each of {schedules} from the start of the load.")];
            let cause = Cause { conditions, ..Cause::new("the failure needs no fault") };
            return Ok(Some(runs.conclude(cause, None)));
        }
        Some(_) => {}
        None => return Ok(None),
    }
    let Some(own) = runs.observe(&[])?.filter(|it| it.answer == Answer::SameFailure) else { return Ok(None) };
    // The failure can be avoided from the start of the load on, and no longer after the last call.
    let call = |number: u64| own.calls.all.get(usize::try_from(number - 1).ok()?);
    let whole = Edge::new(own.calls.all.len() as u64 + 1, 0);
    let edge = bisect(whole, None, |number| {
        continue_from(&mut runs, call(number).expect("it lies inside the edge").end.at, &mut passing)
    })?;
    let mut cause = Cause::new("the failure needs no fault, but a particular schedule");
    let seconds = |at: Time| exact_seconds(at.since(Time::ZERO));
    if let Some(call) = call(edge.fails) {
        let stack = runs.stacks(&[], &[call])?.concat();
        cause.places.push(Site::new(call, &stack).place(runs.system, "decided at", None));
        let (host, at) = (runs.system.name(call.host), seconds(call.end.at));
        cause
            .conditions
            .push(format!("After this call of {host}, at {at} s, each of {schedules} fails too."));
        cause.moment = Some(format!("after:{host}@{at}"));
    }
    let since = match passing.as_ref().and_then(|it| it.case.reseed) {
        Some(Reseed { choices: Reseeded::Since(at), .. }) => Some(seconds(at)),
        _ => None,
    };
    cause.conditions.extend(since.map(|at| format!("The run passes with another schedule from {at} s on.")));
    Ok(passing.map(|passing| runs.conclude(cause, Some(passing))))
}

/// The first answer of the continuations that is not the same failure, if any. A run that passes replaces
/// `passing`. Returns `None` if the budget has ended.
fn continue_from(
    runs: &mut ExactRuns<'_, '_>,
    at: Time,
    passing: &mut Option<Recording>,
) -> anyhow::Result<Option<Answer>> {
    for seed in (1..).map(|it| runs.base.seed.wrapping_add(it)).take(SCHEDULES) {
        let reseed = Some(Reseed { choices: Reseeded::Since(at), seed });
        let Some(experiment) = runs.experiments.run(&Case { reseed, ..runs.base.clone() })? else {
            return Ok(None);
        };
        match experiment.answer {
            Answer::SameFailure => continue,
            Answer::Passes => *passing = Some(experiment.run),
            Answer::FailsOtherwise => {}
        }
        return Ok(Some(experiment.answer));
    }
    Ok(Some(Answer::SameFailure))
}

/// A failure that half of all schedules have is taken for a certain one once in eight times.
const SCHEDULES: usize = 3;
