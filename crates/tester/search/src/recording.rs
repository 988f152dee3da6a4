//! A finished run: its [`Tape`], its verdict, and what a search needs to vary it.

pub(crate) mod threads;
pub(crate) mod transcript;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use ovid_agent::text::plural;
use ovid_agent::time::Time;
use ovid_checkers::history::Validity;
use ovid_engine::{CallLog, Debugging, Notice};
use serde_json::{Value, json};

use self::threads::Threads;
use crate::bisection::Answer;
use crate::case::{Case, Happened};
use crate::cause::Cause;
use crate::report::Report;
use crate::tape::Tape;

pub struct Recording<E, F = ()> {
    pub case: Case<F>,
    pub tape: Tape,
    /// The nodes' actions that the stepper could not make deterministic, each with a sentence about it.
    notes: Vec<(Notice, String)>,
    /// The parent of the nodes' working directories.
    pub folder: PathBuf,
    /// The time from which the time limit counts.
    pub began: Time,
    /// The hash of the transcript.
    pub hash: u64,
    /// Whether the run finished, rather than being interrupted or abandoned.
    pub is_complete: bool,
    /// Whether it has ended as soon as an experiment had its answer. Its hash is then not that of its case.
    pub is_partial: bool,
    /// Whether the run has continued from a snapshot.
    pub is_restored: bool,
    /// Its [`work_of`](crate::work_of), without a start that runs can share.
    pub work: Duration,
    pub validity: Validity,
    pub symptom: Option<Symptom>,
    pub happened: Happened,
    /// The start times of the operations that the first finding names.
    pub witnesses: Vec<Time>,
    /// What else the subject knows about the run.
    pub evidence: E,
    pub threads: Threads,
    pub debugging: Debugging,
    /// Set for the failure that is shown, if experiments have found its cause.
    pub explanation: Option<Explanation<E, F>>,
}

pub struct Explanation<E, F> {
    pub cause: Cause,
    /// The nearest run that passes.
    pub passing: Option<Box<Recording<E, F>>>,
}

impl<E, F> Explanation<E, F> {
    /// The cause with the `command` of its passing run.
    pub fn cause(&self, command: impl FnOnce(&Recording<E, F>) -> String) -> Cause {
        Cause { passing: self.passing.as_deref().map(command), ..self.cause.clone() }
    }
}

/// The kind of failure that shrinking must preserve. Other failures, such as too few successful requests, are
/// not shrunk, because omitting requests would cause them in a correct program too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Symptom {
    /// The checker found operations that contradict each other.
    Violation,
    /// A race detector or a sanitizer printed a report.
    Sanitizer,
    /// The run was aborted. The string is the beginning of the error message, with numbers removed.
    Trouble(String),
}

impl Symptom {
    fn of(report: &Report) -> Option<Self> {
        match &report.trouble {
            _ if report.validity != Validity::Invalid || report.is_interrupted => None,
            _ if report.has_sanitizer_failure => Some(Self::Sanitizer),
            Some(why) => Some(Self::Trouble(why.chars().filter(|it| !it.is_numeric()).take(24).collect())),
            None => report.findings.iter().any(|it| !it.operations.is_empty()).then_some(Self::Violation),
        }
    }
}

impl<E, F> Recording<E, F> {
    /// A run that has ended, with the verdict of `report`. The subject then fills in what only it knows.
    pub fn new(
        case: Case<F>,
        tape: Tape,
        notes: Vec<(Notice, String)>,
        evidence: E,
        folder: PathBuf,
        report: &Report,
    ) -> Self {
        Self {
            case,
            hash: tape.hash(),
            tape,
            notes,
            folder,
            began: Time::ZERO,
            is_complete: !report.is_interrupted,
            is_partial: false,
            is_restored: false,
            work: Duration::ZERO,
            validity: report.validity,
            symptom: Symptom::of(report),
            happened: Happened::default(),
            witnesses: report.witnesses.clone(),
            evidence,
            threads: Threads::default(),
            debugging: Debugging::default(),
            explanation: None,
        }
    }

    /// Whether it has the failure with this symptom. This is the only definition of *the same failure*.
    pub fn answer(&self, symptom: Option<&Symptom>) -> Answer {
        match self.validity {
            Validity::Valid => Answer::Passes,
            Validity::Invalid if self.symptom.as_ref() == symptom => Answer::SameFailure,
            _ => Answer::FailsOtherwise,
        }
    }

    /// Whether a failure has ended the run, even one that may not be the program's fault.
    pub fn is_aborted(&self) -> bool {
        self.tape.failure().is_some()
    }

    /// A sentence about each of the programs' actions that the stepper could not make deterministic. Healthy
    /// programs probe for missing calls, so those are mentioned only if the run has not passed.
    pub fn notes(&self) -> impl Iterator<Item = &str> {
        let is_relevant = |notice: &Notice| self.validity != Validity::Valid || !notice.is_probe();
        self.notes.iter().filter(move |(notice, _)| is_relevant(notice)).map(|(_, text)| text.as_str())
    }

    /// Adds to the subject's report on this run what only the search knows.
    pub fn annotate(&self, report: &mut Report) {
        if self.case.selection.requests.is_some() && self.symptom == Some(Symptom::Violation) {
            // Drop findings such as too few successful requests. Shrinking causes them, and they would
            // distract from the violation.
            report.findings.retain(|finding| !finding.operations.is_empty());
        }
        if self.validity != Validity::Valid && self.is_complete {
            report.remarks.extend(self.notes_on_threads());
        }
        if self.breakpoint().is_some() && self.threads.hold_count() > 0 {
            report.remarks.push(
                "Like any edit, breakpoint() moves the holds of threads, so a failure that needs one may be \
                 gone. Search again with the call in place."
                    .to_owned(),
            );
        }
    }

    /// Tells the grader how to recognise a replay of this run, what may prevent one, and why it has failed.
    pub fn for_grader(&self) -> Value {
        let refusal = self.notes.iter().find(|(notice, _)| matches!(notice, Notice::Refused(_)));
        json!({
            "hash": format!("{:016x}", self.hash),
            "seconds": self.seconds(),
            "abandoned": self.tape.obstacles().next(),
            "refused": refusal.map(|(_, text)| text),
            "leak": self.leaks().next(),
            "breakpoint": self.breakpoint(),
            "cause": self.explanation.as_ref().map(|it| &it.cause),
        })
    }

    /// The first call of `breakpoint()` that had no terminal.
    pub(crate) fn breakpoint(&self) -> Option<&str> {
        self.notes.iter().find(|(notice, _)| notice.is_breakpoint()).map(|(_, text)| text.as_str())
    }

    /// What the programs did that can keep the run from repeating, such as computing until the real clock
    /// preempts them.
    pub fn leaks(&self) -> impl Iterator<Item = &str> {
        self.notes
            .iter()
            .filter(|(notice, _)| matches!(notice, Notice::Leak(_)))
            .map(|(_, text)| text.as_str())
    }

    /// The virtual time that the run took.
    pub fn seconds(&self) -> f64 {
        self.tape.entries().last().map_or(0.0, |(at, _)| at.since(Time::ZERO).as_secs_f64())
    }

    /// Moves the run's log of system calls into `folder`, and returns a line that says where it is.
    pub fn move_call_log(&self, folder: &Path) -> anyhow::Result<String> {
        let path = folder.join(CallLog::FILE);
        fs::rename(self.folder.join(CallLog::FILE), &path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        Ok(format!("System calls: {}", path.display()))
    }
}

impl<E, F> Drop for Recording<E, F> {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Notes that name the [leaks](Recording::leaks) of several seeds, each with the seeds that have it.
pub fn leak_notes<'a>(leaks: impl Iterator<Item = (u64, &'a str)>) -> Vec<String> {
    let mut seeds: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
    for (seed, leak) in leaks {
        seeds.entry(leak).or_default().insert(seed);
    }
    let note = |(leak, seeds): (&str, BTreeSet<u64>)| {
        let others = (seeds.len() > 1).then(|| format!(" and {}", plural(seeds.len() - 1, "other")));
        Some(format!("Note: In seed {}{}, {leak}", seeds.first()?, others.unwrap_or_default()))
    };
    seeds.into_iter().filter_map(note).collect()
}
