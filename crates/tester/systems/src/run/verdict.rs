//! Judges a run by its workload if it has one, by how it has ended, and by its evidence.

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_maelstrom::results::{processor_time, report};
use ovid_maelstrom::run::Run;
use ovid_search::{End, Report, Tape};
use serde_json::{Value, json};

use super::{Recording, workload};
use crate::file::System;
use crate::run::evidence::Evidence;

/// The report on a recorded run, and its workload as it was at the end.
pub(crate) fn review(system: &System, recording: &Recording) -> (Report, Option<Run>) {
    let mut run = workload::start(system, &recording.case);
    let mut report = match &mut run {
        Some(run) => {
            run.replay(recording);
            of_workload(system, run, processor_time())
        }
        None => of_commands(recording.case.seed, &recording.tape, recording.notes(), processor_time()),
    };
    recording.evidence.assign_blame(&mut report);
    recording.annotate(&mut report);
    (report, run)
}

/// The report on a run that has just ended, of which only the verdict is used.
pub(super) fn judge(
    system: &System,
    seed: u64,
    run: Option<&Run>,
    tape: &Tape,
    evidence: &Evidence,
) -> Report {
    let mut report = match run {
        Some(run) => of_workload(system, run, Duration::ZERO),
        None => of_commands(seed, tape, [].into_iter(), Duration::ZERO),
    };
    evidence.assign_blame(&mut report);
    report
}

fn of_workload(system: &System, run: &Run, work: Duration) -> Report {
    report::of(run, system.workload.as_ref().expect("the run is that of the system's workload"), work)
}

/// Commands have no history. They fail by ending the run.
fn of_commands<'a>(
    seed: u64,
    tape: &'a Tape,
    notes: impl Iterator<Item = &'a str>,
    work: Duration,
) -> Report {
    let remarks: SortedSet<_> = tape.obstacles().chain(notes).map(str::to_owned).collect();
    let remarks = remarks.into_iter().collect();
    let end = End { trouble: tape.failure(), is_interrupted: tape.is_abandoned(), remarks };
    let mut report = Report::new("the test".to_owned(), seed, None, end);
    // Scripts that read `results.json` expect the keys of a workload.
    let measured = [
        ("operations", json!({})),
        ("availability", json!(1.0)),
        ("latencies_ms", Value::Null),
        ("own_processor_seconds", json!(work.as_secs_f64())),
    ];
    report.measured.extend(measured.map(|(key, value)| (key.to_owned(), value)));
    report
}
