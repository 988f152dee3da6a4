//! The result of one saved failure, and its part of the reports.

use std::path::Path;

use ovid_agent::text::plural;
use ovid_checkers::history::Validity;
use serde::{Deserialize, Serialize};

use super::failure::{Failure, SavedFault, finding, symptom_of};
use super::search::{Found, Verdict};
use super::source::SavedHold;
use super::sweep::Swept;
use crate::file::System;
use crate::run::{Recording, Session};

#[derive(Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) file: String,
    pub(super) valid: Validity,
    runs: usize,
    pub(crate) message: String,
    /// The command that repeats the run that has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) replay: Option<String>,
    /// Set if it has no verdict, but the user has not chosen to keep the file.
    #[serde(default, rename = "ignored", skip_serializing_if = "std::ops::Not::not")]
    is_ignored: bool,
}

impl Check {
    pub(super) fn of(session: &Session<'_>, failure: &Failure, found: &Found) -> Self {
        let (valid, message) = match &found.failed {
            Some(run) if run.validity == Validity::Invalid => {
                let how = if is_same(session, failure, run) { "still fails" } else { "fails in another way" };
                let which = match &run.case.schedule.attempt {
                    Some(attempt) => format!("in attempt {}", attempt.number),
                    None if found.runs.len() == 1 && run.hash == failure.hash.run() => {
                        "in the saved run".to_owned()
                    }
                    None if found.runs.len() == 1 => "in the saved seed".to_owned(),
                    None if run.case.schedule.has_gaps() => "with a fault in another gap".to_owned(),
                    None => format!("in seed {}", run.case.seed),
                };
                (Validity::Invalid, format!("{how}, {which}"))
            }
            _ if session.is_stopped() => (Validity::Unknown, "the search was interrupted".to_owned()),
            Some(_) => (Validity::Unknown, "a run has no verdict".to_owned()),
            None => match assess(session.subject, failure, found) {
                Ok(evidence) => (Validity::Valid, evidence),
                Err(doubt) => (Validity::Unknown, doubt),
            },
        };
        Self {
            file: failure.path.display().to_string(),
            valid,
            runs: found.runs.len() + found.sweep.runs + found.seeds,
            message,
            replay: None,
            is_ignored: false,
        }
    }

    /// Withdraws a pass, because the runs have not reached a line of the hold's sequel.
    pub(super) fn note_missed(&mut self, line: &SavedHold) {
        let (all, text) = (plural(self.runs, "run"), line.lines.get(1).map_or("", String::as_str));
        self.valid = Validity::Unknown;
        self.message = format!(
            "no failure in {all}, but the code after the hold no longer runs: `{text}` ({})\n{OBSOLETE}",
            line.place
        );
    }

    pub(super) fn unusable(path: &Path, error: &anyhow::Error) -> Self {
        let (file, message) = (path.display().to_string(), format!("{error:#}"));
        Self { file, valid: Validity::Unknown, runs: 0, message, replay: None, is_ignored: false }
    }

    /// Decides what a result without a verdict means for the test, and says so.
    pub(super) fn weighed(mut self, is_provisional: bool) -> Self {
        self.is_ignored = is_provisional && self.valid == Validity::Unknown;
        if self.is_ignored {
            self.message += IGNORED;
        } else if self.runs == 0 && self.valid == Validity::Unknown {
            self.message += "\nUntil it can run or is deleted, the test is not valid.";
        }
        self
    }

    /// Its share in the test's verdict.
    pub(crate) fn validity(&self) -> Option<Validity> {
        (!self.is_ignored).then_some(self.valid)
    }

    pub(crate) fn gap(&self) -> Option<String> {
        let is_unknown = self.validity() == Some(Validity::Unknown);
        is_unknown.then(|| format!("It is not known whether {} is fixed.", self.file))
    }

    pub(crate) fn table(checks: &[Self]) -> Vec<String> {
        let mut lines = Vec::from_iter((!checks.is_empty()).then(|| "Saved failures:".to_owned()));
        for Self { file, valid, message, replay, .. } in checks {
            let word = match valid {
                Validity::Valid => "passed",
                Validity::Invalid => "FAILED",
                Validity::Unknown => "unknown",
            };
            lines.push(format!("  {word:8}{file}"));
            lines.extend(message.lines().chain(replay.as_deref()).map(|line| format!("      {line}")));
        }
        lines
    }
}

/// Says what runs without a failure have shown, or why they have shown nothing.
fn assess(system: &System, failure: &Failure, found: &Found) -> Result<String, String> {
    let runs = &found.runs;
    if let Some(number) = runs.iter().position(|it| *it == Verdict::Unfinished) {
        return Err(format!(
            "a run has no verdict; to see why, pass this file to --saved, with --attempt {number}"
        ));
    }
    let passed = || {
        runs.iter().filter_map(|it| {
            if let Verdict::Passed { fired, has_held } = it { Some((fired, *has_held)) } else { None }
        })
    };
    let all = plural(runs.len(), "run");
    if passed().count() == 0 {
        return Err(match &failure.test {
            Some(name) => format!("the test {name} has passed in none of {all}\n{OBSOLETE}"),
            None => format!(
                "none of {all} has a verdict; to see why, pass this file to --saved, with --attempt 2"
            ),
        });
    }
    let faults = failure.faults.iter().map(|saved| {
        (passed().filter(|(fired, _)| fired.contains(&saved.fault.number)).count(), describe(system, saved))
    });
    let hold = failure.hold.iter().map(|hold| {
        (passed().filter(|&(_, has_held)| has_held).count(), format!("the hold at {}", hold.place))
    });
    let evidence = match faults.chain(hold).min() {
        Some((0, what)) => {
            return Err(format!("a fault or hold never happened in {all}: {what}\n{OBSOLETE}"));
        }
        Some((count, _)) => format!("no failure in {all}; each fault or hold happened in at least {count}"),
        None => format!("no failure in {all}; it has no fault or hold to aim"),
    };
    if !system.is_swept && failure.case.schedule.has_gaps() {
        return Err(format!(
            "no failure in {all}, but it needs a fault between two chosen calls, which this search does not \
             try\nPass the file to --saved, with --crash-points above 0 and without --syscall-log."
        ));
    }
    let Swept { runs: tries, passed, left } = found.sweep;
    let mut lines = vec![evidence];
    if tries > 0 {
        let left = if left == 0 { String::new() } else { format!(", and left some untried in {left} more") };
        let (tries, gaps) = (plural(tries, "more run"), plural(passed, "gap"));
        lines.push(format!("{tries} tried its kinds of faults in {gaps} between calls{left}"));
    }
    if found.seeds > 0 {
        lines.push(format!(
            "{} passed too; only seeds can check this fix, since the attempts missed the failure before any edit",
            plural(found.seeds, "seed")
        ));
    }
    Ok(lines.join("\n"))
}

/// A symptom has no numbers, but "charged 0 times" is another failure than "charged 2 times".
fn is_same(session: &Session<'_>, failure: &Failure, run: &Recording) -> bool {
    let zeros = |text: &str| {
        let numbers = text.split_whitespace().filter_map(|word| word.parse::<i64>().ok());
        numbers.filter(|&number| number == 0).count()
    };
    symptom_of(session.subject, run).as_ref() == Some(&failure.symptom)
        && (failure.finding.is_empty() || zeros(&failure.finding) == zeros(&finding(session, run)))
}

fn describe(system: &System, SavedFault { fault, trigger, .. }: &SavedFault) -> String {
    let moment =
        trigger.as_ref().map(|it| format!(" after `{}` on {}", it.key().0.text, system.name(it.host)));
    format!("fault {}, {}{}", fault.number, system.fault_name(fault.kind), moment.unwrap_or_default())
}

const IGNORED: &str = "\nThe file is provisional, so this does not count. To keep it as a test, add it to Git or \
                       remove `provisional = true`.";
const OBSOLETE: &str = "Make the test reach that code again, or delete the file if the code is gone.";
