//! `ovid chaos --service herd`: its options and its result.

use anyhow::ensure;
use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::members::hosts;
use ovid_testbed::chaos::{Options, Progress};
use ovid_testbed::cli::chaos::figures::{faults, first_violations, ms, spread, spread_json};
use ovid_testbed::cli::chaos::{ChaosArgs, Defaults, Outcome, Target, possible_faults};
use serde_json::{Value, json};

use crate::chaos::{Report, SETTLE_LIMIT, run};

/// The target of `ovid chaos --service herd`.
#[derive(Debug)]
pub struct HerdTarget;

impl Target for HerdTarget {
    const HAS_LOG: bool = false;
    const DEFAULTS: Defaults = Defaults { servers: 12, clients: 12, rate: 1 };

    fn default_faults(args: &ChaosArgs) -> Vec<FaultKind> {
        possible_faults(args).into_iter().filter(|kind| *kind != FaultKind::Move).collect()
    }

    fn check(nodes: usize, args: &ChaosArgs, kinds: &[FaultKind]) -> anyhow::Result<()> {
        ensure!(nodes > 3, "--servers {nodes}: expected at least 4, so that private groups have outsiders");
        ensure!(
            args.clients.is_none(),
            "--clients: each node has exactly one user; use --servers or --rate instead"
        );
        ensure!(
            !kinds.contains(&FaultKind::Move),
            "--faults move: not supported, because a running node cannot change its address"
        );
        hosts::check_ports(nodes, args.base_port)
    }

    fn run(
        _: &mut Engine,
        _: Option<u32>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Outcome> {
        let report = run(options, progress)?;
        Ok(Outcome {
            is_clean: report.agreed.is_some() && report.findings.violations.is_empty(),
            figures: json(&report),
            lines: lines(&report, options),
            faults: report.faults,
        })
    }
}

fn json(report: &Report) -> Value {
    let (counts, findings) = (&report.counts, &report.findings);
    json!({
        "service": "herd",
        "accepted": findings.accepted, "answers": findings.answers,
        "unknown": counts.unknown, "unsent": counts.unsent,
        "shown": findings.shown, "shown_ms": spread_json(findings.delays),
        "wiped": findings.wiped, "forced": findings.forced,
        "agreed_ms": report.agreed.map(ms),
        "violations": findings.violations,
    })
}

fn lines(report: &Report, options: &Options) -> Vec<String> {
    let (counts, findings) = (&report.counts, &report.findings);
    let mut lines = vec![
        format!("{} nodes, seed {}: {}", options.servers, options.seed, faults(&report.faults)),
        format!(
            "{} messages accepted in {:.0} s, {} of them replies to other messages; {} more with an unknown outcome, {} not sent",
            findings.accepted,
            report.elapsed.as_secs_f64(),
            findings.answers,
            counts.unknown,
            counts.unsent
        ),
        format!("{} deliveries to users, with latency {}", findings.shown, spread(findings.delays)),
        format!("accepted messages lost because every node that had them was wiped: {}", findings.wiped),
        format!(
            "replies shown before the message that they answer, which could not be fetched for 30 s: {}",
            findings.forced
        ),
    ];
    lines.extend(first_violations(&findings.violations));
    lines.push(match report.agreed {
        Some(agreed) => {
            format!(
                "all followers had the same messages in the same order {} ms after the last fault",
                ms(agreed)
            )
        }
        None => format!("{} s after the last fault the followers still differed", SETTLE_LIMIT.as_secs()),
    });
    lines
}
