//! A failure, described by what its faults have followed and by where its thread was held.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::Duration;

use ovid_agent::text::printable;
use ovid_cluster::Fault;
use ovid_engine::SourceLine;
use ovid_search::{RunHash, Subject as _, Symptom};

use super::source::SavedHold;
use crate::args::SystemArgs;
use crate::file::System;
use crate::run::machines;
use crate::run::{Recording, Session};
use crate::schedule::watchers::trail::{Onset, Sighting, Trail};
use crate::schedule::watchers::trigger::{Trigger, real};
use crate::schedule::{self, Case};

#[derive(Clone)]
pub(crate) struct Failure {
    /// Empty until it is saved.
    pub(super) path: PathBuf,
    pub(super) owner: Owner,
    /// The redacted name of the test of the suite that has failed.
    pub(super) test: Option<String>,
    /// For people.
    pub(super) finding: String,
    /// See [`symptom_of`].
    pub(super) symptom: String,
    /// The run that has failed.
    pub(super) case: Case,
    pub(super) hash: RunHash,
    /// In the order of their times, and numbered from 1.
    pub(super) faults: Vec<SavedFault>,
    pub(super) hold: Option<SavedHold>,
    /// See [`sequel`](super::sequel).
    pub(super) sequel: Vec<SavedHold>,
    pub(super) attempts: u64,
    /// If the attempts have missed the failure even in the program that had it, only so many seeds can make a
    /// fix believable.
    pub(super) seeds: u64,
}

#[derive(Clone)]
pub(super) struct SavedFault {
    /// With the duration that it really had.
    pub(super) fault: Fault,
    /// From the start of the load.
    pub(super) at: Duration,
    /// `None` if its hosts had done nothing yet.
    pub(super) trigger: Option<Trigger>,
}

/// What `ovid test` was given.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Owner {
    /// The name of the system's file.
    System(String),
    Command(String),
}

impl Owner {
    pub(super) fn of(args: &SystemArgs) -> Self {
        let name = || Self::System(args.file.file_name().unwrap_or_default().to_string_lossy().into_owned());
        args.command_line().map_or_else(name, Self::Command)
    }

    /// As a file has it. It stays the same when a variable gets another secret.
    pub(super) fn redacted(&self, system: &System) -> Self {
        match self {
            Self::System(_) => self.clone(),
            Self::Command(line) => Self::Command(system.redaction.text(line).into_owned()),
        }
    }
}

impl Failure {
    /// `run` must not be one of many. `unshrunk` shows which steps are rare under the whole load.
    pub(crate) fn of(args: &SystemArgs, session: &Session<'_>, run: &Recording, unshrunk: &Trail) -> Self {
        let (system, onsets) = (session.subject, &run.evidence.trail.faults);
        let skews = schedule::skews_in(&schedule::entries_of(system, &run.case));
        let skews = skews.into_iter().map(|fault| SavedFault { fault, at: Duration::ZERO, trigger: None });
        let others = onsets.iter().map(|onset| {
            let Onset { at, fault, .. } = onset;
            let victims = if fault.kind.cuts_links() { Vec::new() } else { fault.victims.clone() };
            SavedFault {
                fault: Fault { victims, ..fault.clone() },
                at: at.since(run.began),
                trigger: trigger(onset, unshrunk),
            }
        });
        // All holds of a late line have the same place.
        let late_hold = run.threads.holds().next().filter(|_| run.case.late_line.is_some());
        let hold = late_hold.or(run.selected_hold());
        Self {
            path: PathBuf::new(),
            owner: Owner::of(args).redacted(system),
            test: run.evidence.failed_tests().next().map(|it| system.redaction.name(&it.name).into_owned()),
            finding: finding(session, run),
            symptom: symptom_of(system, run).unwrap_or_default(),
            case: Case { machine: machines::of(system, &run.case), ..run.case.clone() },
            hash: crate::run::replay::hash_of(system, run).portable(),
            faults: numbered(skews.chain(others).collect()),
            hold: hold.map(|hold| SavedHold::at(system, &hold.place)),
            sequel: Vec::new(),
            attempts: ATTEMPTS,
            seeds: 0,
        }
    }

    pub(super) fn has_triggers(&self) -> bool {
        !self.faults.is_empty() || self.hold.is_some()
    }

    /// Whether a failure with the same symptom is from the same program, or includes these triggers.
    pub(super) fn resembles(&self, new: &Self) -> bool {
        let key = |it: &SavedFault| (it.fault.kind, it.trigger.as_ref().map(|it| it.key().0.text.clone()));
        let [own, other] =
            [self, new].map(|it| it.hold.as_ref().map(|it| SourceLine::of(&it.place).function));
        self.hash.conditions() == new.hash.conditions()
            || self.faults.iter().all(|own| new.faults.iter().any(|other| key(own) == key(other)))
                && (own.is_none() || own == other)
    }
}

pub(super) fn numbered(mut faults: Vec<SavedFault>) -> Vec<SavedFault> {
    faults.sort_by_key(|it| it.at);
    (1..).zip(&mut faults).for_each(|(number, it)| it.fault.number = number);
    faults
}

/// A word that runs share if they fail in the same way.
pub(super) fn symptom_of(system: &System, run: &Recording) -> Option<String> {
    Some(match run.symptom.as_ref()? {
        Symptom::Violation => "violation".to_owned(),
        Symptom::Sanitizer => "sanitizer".to_owned(),
        Symptom::Trouble(text) => format!("{:016x}", ovid_engine::hash(&redacted(system, run, text))),
    })
}

/// The first line of the first finding, and the last line of the output that it quotes.
pub(super) fn finding(session: &Session<'_>, recording: &Recording) -> String {
    let findings = session.subject.report(recording).findings;
    let text = redacted(session.subject, recording, findings.first().map_or("", |it| &it.what));
    let mut lines = text.lines().map(str::trim);
    let ends = [lines.next(), lines.rfind(|line| line.starts_with('|'))].into_iter().flatten();
    let ends: Vec<String> = ends.map(|line| line.chars().take(LINE_CHARS_MAX).collect()).collect();
    printable(&ends.join(" "), "").into_owned()
}

/// A text about a run, in which its failed test keeps its identity.
fn redacted(system: &System, run: &Recording, text: &str) -> String {
    let mut redaction = system.redaction.clone();
    if let Some(test) = run.evidence.failed_tests().next() {
        redaction.except_name(&test.name);
    }
    redaction.text(text).into_owned()
}

/// Of the hosts that a fault concerns, takes the one with the rarest and latest work.
fn trigger(onset: &Onset, unshrunk: &Trail) -> Option<Trigger> {
    let interest = |steps: &VecDeque<Sighting>| -> f64 {
        let age_s = |it: &Sighting| onset.at.since(it.at).as_secs_f64();
        steps.iter().map(|it| real(unshrunk.rarity(&it.step)) / (RECENT_S + age_s(it))).sum()
    };
    let (host, steps) =
        onset.steps.iter().max_by(|one, other| interest(&one.1).total_cmp(&interest(&other.1)))?;
    let last = steps.back()?;
    Some(Trigger {
        host: *host,
        steps: steps.iter().map(|it| (it.step.clone(), unshrunk.rarity(&it.step))).collect(),
        ordinal: last.ordinal,
        delay: onset.at.since(last.at),
    })
}

/// The usual budget, which is also that of a lab's saved script.
pub(super) const ATTEMPTS: u64 = 20;
/// A step of this age counts half.
const RECENT_S: f64 = 0.005;
const LINE_CHARS_MAX: usize = 160;
