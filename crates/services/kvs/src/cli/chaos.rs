//! `ovid chaos --service kvs`: option validation and the report.

use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::{Options, Progress};
use ovid_testbed::cli::chaos::figures::{faults, ms, spread, spread_json, violations};
use ovid_testbed::cli::chaos::{ChaosArgs, Defaults, Outcome, Target, check_replicas};
use serde_json::{Value, json};

use crate::chaos::grid::check_ports;
use crate::chaos::{Report, run_on, run_sharded_on};

/// The target of `ovid chaos --service kvs`.
#[derive(Debug)]
pub struct KvsTarget;

impl Target for KvsTarget {
    const HAS_LOG: bool = true;
    const DEFAULTS: Defaults = Defaults { servers: 3, clients: 8, rate: 100 };

    fn check(servers: usize, args: &ChaosArgs, kinds: &[FaultKind]) -> anyhow::Result<()> {
        check_replicas(servers, kinds)?;
        check_ports(servers, args.base_port)
    }

    fn run(
        engine: &mut Engine,
        shards: Option<u32>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Outcome> {
        let report = match shards {
            Some(shards) => run_sharded_on(engine, options, shards, progress)?,
            None => run_on(engine, options, progress)?,
        };
        Ok(Outcome {
            is_clean: report.findings.is_clean(),
            figures: json(&report),
            lines: lines(&report, options),
            faults: report.faults,
        })
    }
}

fn json(report: &Report) -> Value {
    let findings = &report.findings;
    json!({
        "service": "kvs",
        "operations": findings.operations, "unknown": findings.unknown, "keys": findings.keys,
        "latency_ms": spread_json(findings.latency),
        "longest_silence_ms": ms(findings.longest_silence),
        "violations": findings.violations, "undecided": findings.undecided,
    })
}

fn lines(report: &Report, options: &Options) -> Vec<String> {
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
        format!("response latency: {}", spread(findings.latency)),
        format!("the longest time without an answer to any client: {} ms", ms(findings.longest_silence)),
    ];
    lines.extend(
        findings.undecided.iter().map(|key| format!("undecided: the history of {key} is too long to check")),
    );
    lines.extend(violations(&findings.violations, findings.violations.len() as u64));
    if findings.is_clean() {
        lines.push("linearizable, and no acknowledged write was lost".into());
    }
    lines
}
