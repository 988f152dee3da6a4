//! `ovid chaos --service gossip` and `--service keys`: option validation and the reports.

use anyhow::ensure;
use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::members::{hosts, name_of};
use ovid_testbed::chaos::{Options, Progress, check_port_range};
use ovid_testbed::cli::chaos::figures::{faults, first_violations, ms, spread, spread_json};
use ovid_testbed::cli::chaos::{ChaosArgs, Defaults, Outcome, Target, check_replicas, possible_faults};
use serde_json::{Value, json};

use crate::chaos::findings::{MISSING_MAX, Missing};
use crate::chaos::{Report, keys, run};
use crate::daemon::files::agent::VOTERS_MAX;
use crate::sim::keys::clients::Counts;

/// The target of `ovid chaos --service gossip`.
#[derive(Debug)]
pub struct GossipTarget;

impl Target for GossipTarget {
    const HAS_LOG: bool = false;
    const DEFAULTS: Defaults = Defaults { servers: 20, clients: 20, rate: 1 };

    fn default_faults(args: &ChaosArgs) -> Vec<FaultKind> {
        possible_faults(args)
    }

    fn check(members: usize, args: &ChaosArgs, _: &[FaultKind]) -> anyhow::Result<()> {
        ensure!(members > 2, "--servers {members}: expected at least 3, so that two are left when one fails");
        ensure!(
            args.clients.is_none(),
            "--clients: each gossip daemon has one client; use --servers or --rate"
        );
        let rate = args.rate.unwrap_or_default();
        ensure!(
            rate <= 100,
            "--rate {rate}: expected at most 100, since a gossip daemon accepts 256 events per two seconds"
        );
        hosts::check_ports(members, args.base_port)
    }

    fn run(
        _: &mut Engine,
        _: Option<u32>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Outcome> {
        let report = run(options, progress)?;
        Ok(Outcome {
            is_clean: report.findings.violations.is_empty(),
            figures: json(&report),
            lines: lines(&report, options),
            faults: report.faults,
        })
    }
}

fn json(report: &Report) -> Value {
    let (counts, findings) = (&report.counts, &report.findings);
    let Missing { by, member, from, lasts } = findings.missing;
    json!({
        "service": "gossip",
        "registered": counts.registered, "removed": counts.removed, "published": findings.events,
        "unknown": counts.unknown, "unsent": counts.unsent,
        "agreed_ms": report.agreed.map(ms),
        "longest_missing_ms": ms(lasts),
        "longest_missing": { "member": name_of(member), "by": name_of(by), "from_ms": ms(from) },
        "false_deaths": findings.false_deaths,
        "noticed": findings.noticed, "noticed_ms": spread_json(findings.notice),
        "deliveries": findings.deliveries, "delivered_ms": spread_json(findings.delivery),
        "violations": findings.violations,
    })
}

fn lines(report: &Report, options: &Options) -> Vec<String> {
    let (counts, findings) = (&report.counts, &report.findings);
    let Missing { by, member, from, lasts } = findings.missing;
    let mut lines = vec![
        format!("{} gossip daemons, seed {}: {}", options.servers, options.seed, faults(&report.faults)),
        format!(
            "{} services registered or changed, {} removed, {} events published in {:.0} s; {} requests \
             without an answer, {} not sent",
            counts.registered,
            counts.removed,
            findings.events,
            report.elapsed.as_secs_f64(),
            counts.unknown,
            counts.unsent
        ),
        format!(
            "failures were detected {} times; detection time: {}",
            findings.noticed,
            spread(findings.notice)
        ),
        format!(
            "{} event deliveries were required; latency: {}",
            findings.deliveries,
            spread(findings.delivery)
        ),
        format!(
            "longest time a live, reachable member was missing: {} ms (limit {} ms); {} was missing from the \
             view of {} starting at {:.3} s",
            ms(lasts),
            ms(MISSING_MAX),
            name_of(member),
            name_of(by),
            from.as_secs_f64()
        ),
        format!("members declared dead after being reachable for 10 s: {}", findings.false_deaths),
    ];
    lines.extend(first_violations(&findings.violations));
    if let Some(agreed) = report.agreed {
        lines.push(format!("all daemons converged {} ms after the last fault", ms(agreed)));
    }
    lines
}

/// The target of `ovid chaos --service keys`.
#[derive(Debug)]
pub struct KeysTarget;

impl Target for KeysTarget {
    const HAS_LOG: bool = true;
    const DEFAULTS: Defaults = Defaults { servers: 3, clients: 8, rate: 20 };

    fn check(voters: usize, args: &ChaosArgs, kinds: &[FaultKind]) -> anyhow::Result<()> {
        ensure!(voters <= VOTERS_MAX.into(), "--servers {voters}: at most {VOTERS_MAX} voters are allowed");
        check_replicas(voters, kinds)?;
        check_port_range(args.base_port, (voters + 1) * keys::PORTS)
    }

    fn run(
        engine: &mut Engine,
        shards: Option<u32>,
        options: &Options,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Outcome> {
        ensure!(shards.is_none(), "--shards: this service has no shards");
        ensure!(matches!(engine.start(options), Ok(None)), "--engine jetstream: the voters use only Raft");
        let report = keys::run(engine, options, progress)?;
        let Counts { answered, refused, unknown, acquired, expired } = report.counts;
        let is_clean = report.violations.is_empty() && report.undecided.is_none();
        ensure!(
            !is_clean || acquired > 0,
            "no client has acquired a lock: use more --seconds or a higher --rate"
        );
        let Options { servers, clients, seed, .. } = options;
        let mut lines = vec![
            format!("{servers} voters, {clients} clients, seed {seed}: {}", faults(&report.faults)),
            format!(
                "{answered} requests were answered, {refused} failed, and {unknown} have an unknown outcome"
            ),
            format!(
                "locks were acquired {acquired} times, and {expired} sessions expired or lost their node"
            ),
        ];
        lines.extend(report.undecided.iter().map(|what| format!("undecided: {what}")));
        lines.extend(first_violations(&report.violations));
        lines.extend(is_clean.then(|| "linearizable, and no two sessions held one lock".to_owned()));
        let figures = json!({
            "service": "keys",
            "answered": answered, "refused": refused, "unknown": unknown, "acquired": acquired, "expired": expired,
            "violations": report.violations, "undecided": report.undecided.as_slice(),
        });
        Ok(Outcome { is_clean, faults: report.faults, figures, lines })
    }
}
