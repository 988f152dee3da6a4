//! Explains a failure without a fault: it finds the call from which on other schedules fail too.

use ovid_agent::text::plural;
use ovid_agent::time::Time;
use ovid_search::{Answer, Case, Cause, Exact, Explanation, Reseed, exact_seconds};

use super::places::Site;
use super::trials::Trials;
use crate::evidence::Evidence;
use crate::run::{Recording, Session};

/// What the continuations from one moment do.
enum Outlook {
    AllFail,
    Passes(Box<Recording>),
    FailsOtherwise,
}

pub(super) fn explain(
    session: &Session<'_>,
    failed: &Recording,
) -> anyhow::Result<Option<Explanation<Evidence>>> {
    if session.subject.servers.is_empty() {
        return Ok(None);
    }
    let mut trials = Trials::new(session, failed);
    let schedules = plural(SCHEDULES, "other schedule");
    let mut passing = match outlook(&mut trials, failed.began)? {
        Some(Outlook::AllFail) => {
            let conditions =
                vec![format!("It also fails with each of {schedules} from the start of the load.")];
            let cause = Cause { conditions, ..Cause::new("the failure needs no fault") };
            return Ok(Some(trials.conclude(cause, None)));
        }
        Some(Outlook::Passes(run)) => Some(*run),
        Some(Outlook::FailsOtherwise) => None,
        None => return Ok(None),
    };
    if !trials.fails(&[])? {
        return Ok(None);
    }
    let calls = trials.calls(&[]);
    // The failure can be avoided before call `low`, and not after call `high`.
    let (mut low, mut high) = (0, calls.all.len());
    while low < high {
        let middle = low.midpoint(high);
        match outlook(&mut trials, calls.all[middle].end.at)? {
            Some(Outlook::AllFail) => high = middle,
            Some(Outlook::Passes(run)) => (low, passing) = (middle + 1, Some(*run)),
            Some(Outlook::FailsOtherwise) => low = middle + 1,
            None => break,
        }
    }
    let mut cause = Cause::new("the failure needs no fault, but a particular schedule");
    let seconds = |at: Time| exact_seconds(at.since(Time::ZERO));
    if let Some(call) = calls.all.get(high) {
        let stack = trials.stacks(&[], &[call])?.concat();
        cause.places.push(Site::new(call, &stack).place(trials.system, "decided at", None));
        let (host, at) = (trials.system.name(call.host), seconds(call.end.at));
        cause
            .conditions
            .push(format!("After this call of {host}, at {at} s, each of {schedules} fails too."));
        cause.moment = Some(format!("after:{host}@{at}"));
    }
    let since = passing.as_ref().and_then(|it| it.case.exact.reseed).map(|it| seconds(it.at));
    cause.conditions.extend(since.map(|at| format!("The run passes with another schedule from {at} s on.")));
    Ok(passing.map(|passing| trials.conclude(cause, Some(passing))))
}

/// Returns `None` if the budget has ended.
fn outlook(trials: &mut Trials<'_, '_>, at: Time) -> anyhow::Result<Option<Outlook>> {
    for seed in (1..).map(|it| trials.base.seed.wrapping_add(it)).take(SCHEDULES) {
        let exact = Exact { reseed: Some(Reseed { at, seed }), ..trials.base.exact.clone() };
        let Some(experiment) = trials.experiments.run(&Case { exact, ..trials.base.clone() })? else {
            return Ok(None);
        };
        match experiment.answer {
            Answer::SameFailure => {}
            Answer::Passes => return Ok(Some(Outlook::Passes(Box::new(experiment.run)))),
            Answer::FailsOtherwise => return Ok(Some(Outlook::FailsOtherwise)),
        }
    }
    Ok(Some(Outlook::AllFail))
}

const SCHEDULES: usize = 3;
