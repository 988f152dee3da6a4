//! `ovid chaos --service chat`: its options and its result.

use anyhow::ensure;
use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::{Options, Progress};
use ovid_testbed::cli::chaos::figures::{self, faults, ms, spread, spread_json};
use ovid_testbed::cli::chaos::{ChaosArgs, Defaults, Outcome, Target, check_replicas};
use serde_json::{Value, json};

use crate::chaos::clusters::check_ports;
use crate::chaos::history::Findings;
use crate::chaos::plan::TAGS;
use crate::chaos::{Report, run_with_faults};

/// The target of `ovid chaos --service chat`.
#[derive(Debug)]
pub struct ChatTarget;

impl Target for ChatTarget {
    const HAS_LOG: bool = true;
    const DEFAULTS: Defaults = Defaults { servers: 3, clients: 16, rate: 10 };

    fn check(servers: usize, args: &ChaosArgs, kinds: &[FaultKind]) -> anyhow::Result<()> {
        check_replicas(servers, kinds)?;
        let clients = args.clients.unwrap_or(Self::DEFAULTS.clients);
        ensure!(
            clients >= 4,
            "--clients {clients}: expected 4 or more, so that both clusters have local and shared users"
        );
        check_ports(servers, args.base_port)
    }

    fn run(
        engine: &mut Engine,
        shards: Option<u32>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Outcome> {
        let report = run_with_faults(engine, shards, options, progress)?;
        Ok(Outcome {
            is_clean: report.findings.is_clean(),
            figures: json(&report),
            lines: lines(&report, options),
            faults: report.faults,
        })
    }
}

fn json(report: &Report) -> Value {
    let Findings { counts, answers, absences, silence, violations } = &report.findings;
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

fn lines(report: &Report, options: &Options) -> Vec<String> {
    let Findings { counts, answers, absences, silence, violations } = &report.findings;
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
            "{} messages in {:.0} s: {} accepted, {} refused as expected, \
             {} without an answer because their client crashed",
            counts.sent,
            report.elapsed.as_secs_f64(),
            counts.accepted,
            counts.refused,
            counts.unknown
        ),
        format!(
            "{} deliveries to clients, of which {} were the user's first copy of the message",
            counts.received, counts.first
        ),
        format!(
            "{} log-ins; users logged out {} times, moved {} times, and their clients crashed {} times; {} new users",
            counts.log_ins, counts.leaves, counts.moves, counts.crashes, counts.guests
        ),
        format!("response time: {}", spread(*answers)),
        format!("time to reconnect after losing a server: {}", spread(*absences)),
        format!(
            "the longest time without an accepted message in a cluster: {} ms, in {}, starting at {:.3} s",
            ms(silence.lasts),
            TAGS[silence.cluster],
            silence.from.as_secs_f64()
        ),
    ];
    lines.extend(figures::violations(violations, counts.violations));
    if report.findings.is_clean() {
        lines.push("no accepted message was lost, duplicated, reordered or sent to a wrong receiver".into());
    }
    lines
}
