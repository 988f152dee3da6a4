//! [Sweeps](crate::search::sweep) the work in which a saved failure has happened, with its kinds of faults.
//!
//! A wrong fix often moves the window into a gap that it has added, so gaps with new calls come first.

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_search::Shard;

use super::failure::Failure;
use crate::run::{Recording, Session};
use crate::schedule::Case;
use crate::schedule::gap_faults::GapFault;
use crate::schedule::watchers::gaps::GapKind;
use crate::schedule::watchers::roles::role_of;
use crate::search::sweep::{Allowance, Sweep};

#[derive(Default)]
pub(super) struct Swept {
    pub(super) runs: usize,
    /// The gaps that have got all their faults, and the others.
    pub(super) passed: usize,
    pub(super) left: usize,
}

/// Also returns the first run that has not passed.
pub(super) fn around(session: &Session<'_>, failure: &Failure) -> anyhow::Result<(Option<Recording>, Swept)> {
    let system = session.subject;
    let mut faults = GapFault::all(system);
    faults.retain(|fault| failure.faults.iter().any(|it| it.fault.kind == fault.kind));
    if faults.is_empty() || !system.is_swept {
        return Ok((None, Swept::default()));
    }
    let triggers = || failure.faults.iter().filter_map(|it| it.trigger.as_ref());
    let known: SortedSet<_> =
        triggers().flat_map(|it| &it.steps).map(|(step, _)| step.text.as_str()).collect();
    let roles: SortedSet<_> = triggers().map(|it| role_of(system, it.host)).collect();
    let rank = |gap: &GapKind| {
        let count =
            [&gap.previous, &gap.next].iter().filter(|it| known.contains(it.label.text.as_str())).count();
        match count {
            1 => Some(0),
            2 => Some(1),
            _ => roles.contains(&gap.role).then_some(2),
        }
    };
    let mut sweep = Sweep::new(session, faults, Box::new(rank));
    let base = session.case(failure.case.seed);
    let case = Case { time_limit_s: base.time_limit_s.max(failure.case.time_limit_s), ..base };
    let mut failed = sweep.survey(&case, Shard::ONLY)?;
    if failed.is_none() {
        let first_tries = WORK_MIN.max(RUNS_MIN * sweep.spent);
        failed = sweep.run(Allowance::Work { any: Duration::ZERO, first_tries }, None)?;
    }
    if failed.is_none() && failure.faults.len() > 1 {
        failed = sweep.run_overlapping(None)?;
    }
    let (passed, left) = sweep.tally().counts();
    Ok((failed, Swept { runs: sweep.runs, passed, left }))
}

/// The budget is at least this, and the work of so many whole runs.
const WORK_MIN: Duration = Duration::from_secs(20);
const RUNS_MIN: u32 = 10;
