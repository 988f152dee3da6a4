//! Finds out why two runs of one case differ: because of a snapshot, or from which system call on.

use anyhow::Context as _;
use ovid_agent::text::print_note;
use ovid_engine::{CallLog, Comparison};

use super::{Recorded, Session};
use crate::recording::Recording;
use crate::subject::Subject;

impl<S: Subject> Session<'_, S> {
    /// Whether a failed run has continued from a snapshot, and differs from two runs from the start that
    /// agree. `repeated` is the first of those. If so, tells the user and turns snapshots off, and the caller
    /// must discard the failed run.
    pub fn blame_snapshot(
        &self,
        failed: &Recorded<S>,
        repeated: Option<&Recorded<S>>,
    ) -> anyhow::Result<bool> {
        let Some(repeated) = repeated else { return Ok(false) };
        if !failed.is_restored || !repeated.is_complete || agree(failed, repeated) {
            return Ok(false);
        }
        if !self.repeat(&failed.case)?.is_some_and(|third| agree(repeated, &third)) {
            return Ok(false);
        }
        self.stop_using_snapshots();
        let why = match failed.leaks().next() {
            Some(_) => "The real machine has influenced it",
            None => "That is a defect in ovid's snapshots, not in your program",
        };
        print_note(&format!(
            "Seed {} failed when it continued from a snapshot, in a way that two identical runs from the \
             start do not show. {why}, so the run does not count. All further runs begin at the start.",
            failed.case.seed
        ));
        Ok(true)
    }

    /// Names the first system call that differs, if `repeated` has not repeated `recording`. Unless those
    /// runs have logged their calls, this takes two more.
    pub fn first_different_call(
        &self,
        recording: &Recorded<S>,
        repeated: Option<&Recorded<S>>,
    ) -> anyhow::Result<Option<String>> {
        let Some(repeated) = repeated else { return Ok(None) };
        if !recording.is_complete || !repeated.is_complete || recording.hash == repeated.hash {
            return Ok(None);
        }
        if self.settings.logs_calls {
            return describe("the two runs", recording, repeated).map(Some);
        }
        let Some(one) = self.repeat_with_log(&recording.case)? else { return Ok(None) };
        let Some(other) = self.repeat_with_log(&recording.case)? else { return Ok(None) };
        describe("two more runs with --syscall-log", &one, &other).map(Some)
    }
}

pub(super) fn agree<E, F>(one: &Recording<E, F>, other: &Recording<E, F>) -> bool {
    one.hash == other.hash && one.validity == other.validity && one.is_complete == other.is_complete
}

fn describe<E, F>(runs: &str, one: &Recording<E, F>, other: &Recording<E, F>) -> anyhow::Result<String> {
    let comparison =
        CallLog::compare(&one.folder, &other.folder).context("cannot compare the logs of system calls")?;
    Ok(match comparison {
        Comparison::Equal => format!("In {runs}, the logs of system calls are equal."),
        Comparison::EqualUntilLimit => {
            format!("In {runs}, the logs of system calls are equal up to their size limit.")
        }
        Comparison::Different { line, calls } => {
            let [one, other] = calls.map(|call| call.unwrap_or_else(|| "(no more calls)".to_owned()));
            format!(
                "In {runs}, the first system call that differs is in line {line}:\n  one run:   {one}\n  \
                 the other: {other}"
            )
        }
    })
}
