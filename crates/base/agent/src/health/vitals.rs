//! What the parts of a process observe about their clients: refusals, limits and certificates.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Problem, ProblemKind, Refusals};
use crate::text::metrics::{Kind, Page};
use crate::time::Time;

/// Collects the observations of one moment. The host says whose they are.
#[derive(Clone, Debug, Default)]
pub struct Vitals {
    now: Time,
    owner: String,
    notes: Vec<Note>,
    limits: Vec<Limit>,
    certificates: Vec<Certificate>,
    turns: Vec<Turn>,
    /// The memory that each agent with a log can count on, in bytes, if the host knows its machine's.
    #[doc(hidden)]
    pub memory_share: Option<u64>,
}

/// The longest turn of the event loop within a period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Turn {
    clock: &'static str,
    window: &'static str,
    #[serde(rename = "seconds", serialize_with = "as_seconds")]
    length: Duration,
}

fn as_seconds<S: serde::Serializer>(length: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(length.as_secs_f64())
}

#[derive(Clone, Debug)]
struct Note {
    owner: String,
    kind: ProblemKind,
    what: String,
    is_warning: bool,
    refused_at: Option<Time>,
}

/// The health report of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Report {
    /// Empty if the process and its logs are healthy.
    pub problems: Vec<Problem>,
    /// What will become a problem if nobody acts.
    pub warnings: Vec<Problem>,
    /// The headroom of the limits that all clients share.
    pub limits: Vec<Limit>,
    /// The certificates on which the process depends.
    pub certificates: Vec<Certificate>,
    #[serde(rename = "longest_turns", skip_deserializing, skip_serializing_if = "Vec::is_empty")]
    turns: Vec<Turn>,
}

/// A limit, and how much of it is used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Limit {
    /// The agent or box that has the limit.
    pub owner: String,
    /// What is counted, such as `stored bytes`.
    pub name: String,
    /// The current count.
    pub used: u64,
    /// The count at which clients are refused.
    pub max: u64,
}

/// The remaining lifetime of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "full", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Certificate {
    /// The file from which it was read.
    pub file: String,
    /// Negative once it has expired.
    pub seconds_left: i64,
}

const WARNING_PERCENT: u64 = 80;
const DAY_S: i64 = 86_400;
/// A new certificate has to reach every server, so it is a problem long before clients are refused.
const CERTIFICATE_PROBLEM_DAYS: i64 = 21;
const CERTIFICATE_WARNING_DAYS: i64 = 28;

/// Observations.
impl Vitals {
    /// Reports the lasting refusals as problems.
    pub fn refusals(&mut self, refusals: &Refusals) {
        for run in refusals.lasting(self.now) {
            let what = format!("keeps refusing {}: {}", run.requests, run.why);
            self.note(ProblemKind::Refusals, what, false).refused_at = Some(run.last_at);
        }
    }

    /// Reports a limit that all clients share. `name` says what is counted, in the plural.
    pub fn limit(&mut self, name: &str, used: usize, max: usize) {
        self.limit_for(name, used as u64, max as u64, 1);
    }

    /// Like [`Self::limit`], where a request needs `step` units. If most of the limit is free, a request that
    /// does not fit is its client's mistake.
    pub fn limit_for(&mut self, name: &str, used: u64, max: u64, step: u64) {
        self.limits.push(Limit { owner: self.owner.clone(), name: name.to_owned(), used, max });
        if u128::from(used) * 100 < u128::from(max) * u128::from(WARNING_PERCENT) {
            return;
        }
        if used.saturating_add(step) > max {
            self.problem(ProblemKind::Limit, format!("has reached its limit of {max} {name}"));
        } else {
            let what = format!("has used {WARNING_PERCENT}% or more of its limit of {max} {name}");
            self.warning(ProblemKind::Limit, what);
        }
    }

    /// Reports the certificate in `file`.
    pub fn certificate(&mut self, file: &str, seconds_left: i64) {
        self.certificates.push(Certificate { file: file.to_owned(), seconds_left });
        let (state, is_warning) = match seconds_left.div_euclid(DAY_S) {
            ..0 => ("has expired".to_owned(), false),
            0..CERTIFICATE_PROBLEM_DAYS => (format!("expires within {CERTIFICATE_PROBLEM_DAYS} days"), false),
            CERTIFICATE_PROBLEM_DAYS..CERTIFICATE_WARNING_DAYS => {
                (format!("expires within {CERTIFICATE_WARNING_DAYS} days"), true)
            }
            _ => return,
        };
        let what = format!("has a certificate that {state}: renew {file}");
        self.note(ProblemKind::Certificate, what, is_warning);
    }

    /// Reports a problem. `what` follows the owner's name.
    pub fn problem(&mut self, kind: ProblemKind, what: String) {
        self.note(kind, what, false);
    }

    /// Reports something that will become a problem.
    pub fn warning(&mut self, kind: ProblemKind, what: String) {
        self.note(kind, what, true);
    }

    fn note(&mut self, kind: ProblemKind, what: String, is_warning: bool) -> &mut Note {
        self.notes.push(Note { owner: self.owner.clone(), kind, what, is_warning, refused_at: None });
        self.notes.last_mut().expect("just added")
    }
}

/// For hosts.
impl Vitals {
    /// Sets the time and the owner of the following observations.
    pub fn of(&mut self, owner: &str, now: Time) -> &mut Self {
        owner.clone_into(&mut self.owner);
        self.now = now;
        self
    }

    /// Reports the longest turn of the event loop within the last `window`, as measured by `clock`.
    pub fn longest_turn(&mut self, clock: &'static str, window: &'static str, length: Duration) {
        self.turns.push(Turn { clock, window, length });
    }

    /// Drops the refusals that have not recurred since `time`.
    pub fn forget_refusals_before(&mut self, time: Time) {
        self.notes.retain(|note| note.refused_at.is_none_or(|at| at >= time));
    }

    /// Gives all problems and warnings to `name`. A daemon is known by its own name, and not by its agents'.
    #[must_use]
    pub fn renamed(mut self, name: &str) -> Self {
        self.notes.iter_mut().for_each(|note| name.clone_into(&mut note.owner));
        self
    }

    /// Completes the report with the problems that the host knows from elsewhere.
    pub fn report(self, mut problems: Vec<Problem>) -> Report {
        let mut warnings = Vec::new();
        for Note { owner, kind, what, is_warning, .. } in self.notes {
            if is_warning { &mut warnings } else { &mut problems }.push(Problem::new(kind, &owner, &what));
        }
        for list in [&mut problems, &mut warnings] {
            list.sort();
            list.dedup();
        }
        Report { problems, warnings, limits: self.limits, certificates: self.certificates, turns: self.turns }
    }
}

impl Report {
    /// Adds the warnings, the headroom and the longest turns to a page of metrics.
    pub fn add_metrics(&self, page: &mut Page) {
        let help = "The warnings in the health report.";
        page.family("ovid_warnings", Kind::Gauge, help, [(Vec::new(), self.warnings.len())]);
        let turns = self
            .turns
            .iter()
            .map(|it| (vec![("clock", it.clock), ("window", it.window)], it.length.as_secs_f64()));
        let help = "The longest recent turn of the event loop, during which nothing else was served.";
        page.family("ovid_longest_turn_seconds", Kind::Gauge, help, turns);
        let limits = self.limits.iter().map(|it| (vec![("owner", &*it.owner), ("limit", &*it.name)], it));
        let used = limits.clone().map(|(labels, limit)| (labels, limit.used));
        page.family("ovid_limit_used", Kind::Gauge, "How much of a limit is used.", used);
        let max = limits.map(|(labels, limit)| (labels, limit.max));
        page.family("ovid_limit_max", Kind::Gauge, "The count at which clients are refused.", max);
        let left = self.certificates.iter().map(|it| (vec![("file", &*it.file)], it.seconds_left));
        page.family(
            "ovid_certificate_seconds_left",
            Kind::Gauge,
            "The time until a certificate expires.",
            left,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of warnings and problems.
    fn counts(observe: impl FnOnce(&mut Vitals)) -> (usize, usize) {
        let mut vitals = Vitals::default();
        observe(vitals.of("a", Time::ZERO));
        let report = vitals.report(Vec::new());
        (report.warnings.len(), report.problems.len())
    }

    #[test]
    fn a_warning_precedes_each_problem() {
        let expected = [(0, 0), (1, 0), (0, 1), (0, 1)];
        assert_eq!([79, 80, 100, 120].map(|used| counts(|it| it.limit("users", used, 100))), expected);
        assert_eq!([28, 27, 20, -1].map(|days| counts(|it| it.certificate("a.pem", days * DAY_S))), expected);
        let large = [10, 90].map(|used| counts(|it| it.limit_for("bytes", used, 100, 95)));
        assert_eq!(large, [(0, 0), (0, 1)]);
    }
}
