//! The result of a chaos run, as text and as JSON.

use serde_json::{Map, Value, json};

use super::figures::{faults, ms, spread, spread_json};
use super::{gossip, herd};
use crate::chaos::{self, Options, Report, chat};

/// The result, depending on the service.
pub(super) enum Outcome {
    Kvs(Report),
    Chat(chat::Report),
    Gossip(chaos::gossip::Report),
    Herd(chaos::herd::Report),
}

impl Outcome {
    /// Whether no violation was found.
    pub(super) fn is_clean(&self) -> bool {
        match self {
            Self::Kvs(report) => report.findings.is_clean(),
            Self::Chat(report) => report.findings.is_clean(),
            Self::Gossip(report) => report.findings.violations.is_empty(),
            Self::Herd(report) => report.agreed.is_some() && report.findings.violations.is_empty(),
        }
    }

    /// The result as JSON.
    pub(super) fn json(&self, options: &Options) -> Value {
        let (faults, mut figures) = match self {
            Self::Kvs(report) => (&report.faults, kvs_json(report)),
            Self::Chat(report) => (&report.faults, chat_json(report)),
            Self::Gossip(report) => (&report.faults, gossip::json(report)),
            Self::Herd(report) => (&report.faults, herd::json(report)),
        };
        let faults: Map<String, Value> =
            faults.iter().map(|(kind, count)| (kind.name().to_owned(), json!(count))).collect();
        figures["servers"] = json!(options.servers);
        figures["clients"] = json!(options.clients);
        figures["seconds"] = json!(options.duration.as_secs());
        figures["seed"] = json!(options.seed);
        figures["strikes"] = json!(faults);
        figures
    }

    /// The result as lines of text.
    pub(super) fn lines(&self, options: &Options) -> Vec<String> {
        match self {
            Self::Kvs(report) => kvs_lines(report, options),
            Self::Chat(report) => chat_lines(report, options),
            Self::Gossip(report) => gossip::lines(report, options),
            Self::Herd(report) => herd::lines(report, options),
        }
    }
}

fn kvs_json(report: &Report) -> Value {
    let findings = &report.findings;
    json!({
        "service": "kvs",
        "operations": findings.operations, "unknown": findings.unknown, "keys": findings.keys,
        "latency_ms": spread_json(findings.latency),
        "longest_silence_ms": ms(findings.longest_silence),
        "violations": findings.violations, "undecided": findings.undecided,
    })
}

fn chat_json(report: &chat::Report) -> Value {
    let chat::history::Findings { counts, answers, absences, silence, violations } = &report.findings;
    json!({
        "service": "chat",
        "written": counts.sent, "accepted": counts.accepted, "refused": counts.refused, "unknown": counts.unknown,
        "got": counts.received, "got_first": counts.first,
        "log_ins": counts.log_ins, "leaves": counts.leaves, "moves": counts.moves, "crashes": counts.crashes, "guests": counts.guests,
        "latency_ms": spread_json(*answers), "without_server_ms": spread_json(*absences),
        "longest_silence_ms": ms(silence.lasts),
        "wrong": counts.violations, "violations": violations,
    })
}

fn kvs_lines(report: &Report, options: &Options) -> Vec<String> {
    let findings = &report.findings;
    let mut lines = vec![
        format!(
            "{} servers, {} clients, seed {}: {}",
            options.servers,
            options.clients,
            options.seed,
            faults(&report.faults)
        ),
        format!(
            "{} operations on {} keys in {:.0} s, {} of them with an unknown outcome",
            findings.operations,
            findings.keys,
            report.elapsed.as_secs_f64(),
            findings.unknown
        ),
        format!("answered after {}", spread(findings.latency)),
        format!("the longest time without an answer to any client: {} ms", ms(findings.longest_silence)),
    ];
    lines.extend(
        findings.undecided.iter().map(|key| format!("undecided: the history of {key} is too long to check")),
    );
    lines.extend(findings.violations.iter().map(|violation| format!("WRONG: {violation}")));
    if findings.is_clean() {
        lines.push("linearizable, and no acknowledged write was lost".into());
    }
    lines
}

fn chat_lines(report: &chat::Report, options: &Options) -> Vec<String> {
    let chat::history::Findings { counts, answers, absences, silence, violations } = &report.findings;
    let mut lines = vec![
        format!(
            "{} {} servers, {} users, seed {}: {}",
            report
                .shards
                .map_or_else(|| "two clusters of".to_owned(), |shards| format!("{shards} shards on")),
            options.servers,
            options.clients,
            options.seed,
            faults(&report.faults)
        ),
        format!(
            "{} messages in {:.0} s: {} accepted, {} refused as expected, {} without an answer because their client crashed",
            counts.sent,
            report.elapsed.as_secs_f64(),
            counts.accepted,
            counts.refused,
            counts.unknown
        ),
        format!("{} received by clients, {} of them new to their user", counts.received, counts.first),
        format!(
            "{} log-ins; users logged out {} times, moved {} times, and their clients crashed {} times; {} new users",
            counts.log_ins, counts.leaves, counts.moves, counts.crashes, counts.guests
        ),
        format!("answered after {}", spread(*answers)),
        format!("clients that lost their server had another one after {}", spread(*absences)),
        format!(
            "the longest time without an accepted message in a cluster: {} ms, in {} from {:.3} s on",
            ms(silence.lasts),
            chat::plan::TAGS[silence.cluster],
            silence.from.as_secs_f64()
        ),
    ];
    lines.extend(violations.iter().map(|what| format!("WRONG: {what}")));
    let shown = violations.len() as u64;
    if counts.violations > shown {
        lines.push(format!("and {} more", counts.violations - shown));
    }
    if report.findings.is_clean() {
        lines.push("no accepted message was lost, duplicated, reordered or sent to a wrong receiver".into());
    }
    lines
}
