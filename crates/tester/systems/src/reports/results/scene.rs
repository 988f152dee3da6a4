//! Finds the first evidence of a failure, at which its page opens. The verdict often comes much later:
//! checks, final reads and readiness probes are retried until `progress-timeout`, and a suite goes on after a
//! failed test.

use std::ops::RangeInclusive;

use ovid_agent::time::Time;
use ovid_checkers::history::{JepsenOperation, Validity};
use ovid_cluster::hosts::CLIENTS;
use ovid_cluster::{Sign, Signs};
use ovid_engine::Moment;
use ovid_maelstrom::run::Run;
use ovid_maelstrom::workload::Timed;
use ovid_search::{Cause, Report};
use ovid_trace::{Event, What};

use crate::file::System;
use crate::schedule::plan;

/// A run that has ended.
pub(super) struct Scene<'a> {
    pub(super) system: &'a System,
    pub(super) workload: Option<&'a Run>,
    pub(super) signs: &'a Signs,
    pub(super) events: &'a mut Vec<Event>,
}

/// A place on the page, with the words for it.
struct Mark {
    at_ns: u64,
    row: String,
    text: String,
}

impl Scene<'_> {
    /// Adds the notes for the evidence, the ending and the cause, which docs/build/trace-format.md describes.
    pub(super) fn mark(&mut self, report: &Report, cause: Option<&Cause>, explanation: &str) {
        if report.validity == Validity::Valid {
            if let Some(mark) = self.signs.retry.as_ref().and_then(|sign| self.locate(sign)) {
                self.insert(&mark, format!("retried: {}", mark.text));
            }
            return;
        }
        let at_ns = self.events.last().map_or(0, |event| event.at_ns);
        let end = Mark { at_ns, row: "master".to_owned(), text: "the end of the run".to_owned() };
        let is_invalid = report.validity == Validity::Invalid;
        if !is_invalid && report.remarks.iter().any(|remark| remark == Report::INTERRUPTED) {
            return self.insert(&end, format!("interrupted: {}\n{explanation}", end.text));
        }
        let evidence = self.in_history(report);
        let mut others: Vec<_> = self.signs.failures.iter().filter_map(|sign| self.locate(sign)).collect();
        if others.is_empty() {
            others.extend(self.unavailability(report));
        }
        for mark in &evidence {
            self.insert(mark, format!("evidence: {}", mark.text));
        }
        let first = evidence.first().into_iter().chain(&others).min_by_key(|mark| mark.at_ns).unwrap_or(&end);
        let ending = if is_invalid { "failed" } else { "undecided" };
        self.insert(first, format!("{ending}: {}\n{explanation}", first.text));
        self.mark_cause(cause);
    }

    fn mark_cause(&mut self, cause: Option<&Cause>) {
        if let Some(note) = cause.and_then(|it| note_on(self.system, it, &it.sentence)) {
            self.events.insert(self.events.partition_point(|event| event.at_ns <= note.at_ns), note);
        }
    }

    fn insert(&mut self, mark: &Mark, text: String) {
        let place = self.events.partition_point(|event| event.at_ns <= mark.at_ns);
        let note = Event { at_ns: mark.at_ns, server: mark.row.clone(), what: What::Note { text } };
        self.events.insert(place, note);
    }

    fn locate(&self, sign: &Sign) -> Option<Mark> {
        let row = |host, during: RangeInclusive<Time>| {
            let name = self.system.layout.name_in_trace(host);
            let own = self.events.iter().filter(move |event| event.server == name);
            own.map(|it| (Time::from_nanos(it.at_ns), &it.what)).filter(move |(at, _)| during.contains(at))
        };
        let (host, at, what) = match *sign {
            Sign::At(host, at, what) => (host, at, what),
            Sign::Silence(host, end) => {
                (host, row(host, Time::ZERO..=end).rfind(|&(at, _)| at < end)?.0, "the last activity of")
            }
            Sign::FailedTest(host, ref during) => {
                let printed = row(host, during.clone()).find(|(_, what)| reports_failed_test(what));
                (host, printed.map_or(*during.end(), |(at, _)| at), "the first failed test on")
            }
            Sign::Outage(host, since) => {
                let exit = self.signs.exits.iter().find(|&&(other, at)| other == host && at >= since);
                exit.map_or((host, since, "the start of the wait for"), |&(_, at)| (host, at, "the exit of"))
            }
            Sign::Requests(ref nodes, since) => {
                return self.first_unserved(|timed, operation| {
                    timed.begun >= since
                        && (nodes.contains(&operation.node) || nodes.is_empty() && !timed.is_read)
                });
            }
        };
        Some(self.on_host(host, at.as_nanos(), format!("{what} {}", self.system.name(host))))
    }

    /// The wrong reply of the workload, followed by the operations that prove it wrong.
    fn in_history(&self, report: &Report) -> Vec<Mark> {
        let count = if report.has_violation { usize::MAX } else { 1 };
        let mut findings = report.findings.iter().take(count);
        let Some((&wrong, proof)) = findings.find_map(|finding| finding.operations.split_first()) else {
            return Vec::new();
        };
        let all = [self.first_try(wrong, proof).unwrap_or(wrong)].into_iter().chain(proof.iter().copied());
        all.take(EVIDENCE_MAX).filter_map(|index| self.operation(index)).collect()
    }

    /// A run that is invalid for no other reason has too few successful requests, of one type or in total.
    fn unavailability(&self, report: &Report) -> Option<Mark> {
        if report.validity != Validity::Invalid || report.has_violation || report.trouble.is_some() {
            return None;
        }
        let load = self.workload?.load();
        let has_never_succeeded = |kind: &str| {
            load.unsupported() != Some(kind) && load.tallies().get(kind).is_some_and(|it| it.ok == 0)
        };
        self.first_unserved(|_, it| has_never_succeeded(&it.call.f))
            .or_else(|| self.first_unserved(|_, _| true))
    }

    /// The checkers judge the last round of final reads. This is the first that gave the same reply, although
    /// the operations of the `proof` had ended.
    fn first_try(&self, wrong: usize, proof: &[usize]) -> Option<usize> {
        let load = self.workload?.load();
        let last = load.to_jepsen(wrong).filter(|operation| operation.call.is_final)?;
        let ends_ns = proof.iter().filter_map(|&index| load.to_jepsen(index)?.ended_ns);
        let since_ns = ends_ns.fold(self.workload?.final_reads()?.began.as_nanos(), u64::max);
        (0..wrong).find(|&index| {
            load.to_jepsen(index).is_some_and(|it| {
                it.begun_ns >= since_ns
                    && (it.node, &it.call.f, &it.outcome) == (last.node, &last.call.f, &last.outcome)
            })
        })
    }

    fn first_unserved(&self, counts: impl Fn(&Timed, &JepsenOperation) -> bool) -> Option<Mark> {
        let load = self.workload?.load();
        let is_unserved = |(index, timed): (usize, &Timed)| {
            timed.took.is_none() && load.to_jepsen(index).is_some_and(|operation| counts(timed, &operation))
        };
        self.operation(load.times().iter().enumerate().position(is_unserved)?)
    }

    fn operation(&self, index: usize) -> Option<Mark> {
        let operation = self.workload?.load().to_jepsen(index)?;
        let at_ns = operation.ended_ns.unwrap_or(operation.begun_ns);
        Some(self.on_host(CLIENTS + operation.node, at_ns, self.workload?.load().describe(index)))
    }

    fn on_host(&self, host: u32, at_ns: u64, text: String) -> Mark {
        // The trace has microseconds.
        Mark { at_ns: at_ns - at_ns % 1000, row: self.system.layout.name_in_trace(host), text }
    }
}

/// The note `cause:` at the moment of a cause, if it has one.
pub(super) fn note_on(system: &System, cause: &Cause, text: &str) -> Option<Event> {
    let moment: Moment = cause.moment.as_ref()?.parse().ok()?;
    let host = moment.host().and_then(|name| plan::host_named(system, name).ok());
    let server = host.map_or("master".to_owned(), |host| system.layout.name_in_trace(host));
    Some(Event {
        at_ns: moment.time()?.as_nanos(),
        server,
        what: What::Note { text: format!("cause: {text}") },
    })
}

/// As the runners of Go and Rust do.
fn reports_failed_test(what: &What) -> bool {
    let is_failure = |line: &str| line.contains("--- FAIL: ") || line.ends_with("... FAILED");
    matches!(what, What::Note { text } if text.lines().any(is_failure))
}

const EVIDENCE_MAX: usize = 8;
