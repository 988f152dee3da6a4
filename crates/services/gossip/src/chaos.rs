//! Injects faults into a cluster of real gossip daemons while a client program on each host registers
//! services and publishes events.
//!
//! Several daemons fail at the same time: they are killed, frozen, partitioned and moved to other addresses
//! ([`faults`]).
//!
//! **Checks.**
//! - *Agreement*: within [`SETTLE_LIMIT`] of the last fault, every daemon lists exactly the members and
//!   services that exist ([`agreement`]).
//! - *Accuracy*: no daemon treats a live, reachable member as dead or unknown for longer than
//!   [`findings::MISSING_MAX`].
//! - *Completeness*: a failed member is detected within [`findings::NOTICE_MAX`].
//! - *Events*: an acknowledged event is delivered to every member that stays reachable from its publisher for
//!   [`findings::DUE_AFTER`], and no member delivers it twice.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

mod agreement;
mod daemons;
pub(crate) mod findings;
pub(crate) mod keys;
mod logs;
mod programs;
mod timeline;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_grid::http::request;
use ovid_testbed::chaos::faults::FaultKind;
use ovid_testbed::chaos::members::hosts::Hosts;
use ovid_testbed::chaos::members::journal::Journal;
use ovid_testbed::chaos::members::{Members, faults, on_each};
use ovid_testbed::chaos::{Options, Progress, create_folder};
use serde::de::DeserializeOwned;

use self::agreement::{Known, Truth, differences};
use self::daemons::Daemons;
use self::findings::{DUE_AFTER, Findings};
use self::logs::LogReader;
use self::programs::{Counts, Programs, WorkloadState};

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long the client programs ran.
    pub elapsed: Duration,
    pub counts: Counts,
    /// The time from the last fault until all daemons agreed.
    pub agreed: Option<Duration>,
    pub findings: Findings,
}

/// The daemons must agree within this time after the last fault. It is long enough for members that have lost
/// contact to reconnect, which they attempt at least every 15 s.
pub(crate) const SETTLE_LIMIT: Duration = Duration::from_secs(30);
/// The timeout for all daemons to start and discover each other.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Mixed into the seed so that the client programs and the faults use different random streams.
const PROGRAMS_SEED: u64 = 0x6055_1b00;

/// Runs a cluster under fault injection. An error means that the run was inconclusive.
pub(crate) fn run(options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    create_folder(&options.folder)?;
    let journal = Arc::new(Journal::create(&options.folder)?);
    let workload = Arc::new(WorkloadState::new(options.servers));
    let mut daemons = Members::new(options, &journal, Daemons::new(options.seed, &workload))?;
    let hosts = Arc::clone(daemons.hosts());
    let logs = LogReader::start(&journal, daemons.logs())?;
    progress(Duration::ZERO, "starting the daemons");
    daemons.start_all()?;
    let (_, missing) = settle(&daemons, &workload, START_TIMEOUT)?;
    if let Some(first) = missing.first() {
        bail!("the daemons did not discover each other within {} s: {first}", START_TIMEOUT.as_secs());
    }
    let begun = Instant::now();
    let seed = Rng::new(options.seed ^ PROGRAMS_SEED);
    let programs = Programs::start(&hosts, &journal, &workload, (seed, options.rate))?;
    let plan = faults::plan(options.seed, options.servers, &options.kinds, options.duration);
    let faults = daemons.inject_all(&plan, &options.kinds, progress);
    let programs = programs.finish();
    let (faults, elapsed) = (faults?, begun.elapsed());
    programs?;
    progress(options.duration, "all daemons are running again; waiting for them to agree");
    let (agreed, differences) = settle(&daemons, &workload, SETTLE_LIMIT)?;
    // Give the last events time to be delivered.
    thread::sleep(DUE_AFTER.saturating_sub(agreed.unwrap_or(DUE_AFTER)));
    logs.close()?;
    let end = journal.now();
    // Kill the daemons so that they stop writing log output.
    drop(daemons);
    let records = Arc::into_inner(journal).context("all threads have ended")?.into_records();
    let mut findings = Findings::new(options.servers, &records, &workload.events(), end);
    let late = |what| format!("{} s after the last fault: {what}", SETTLE_LIMIT.as_secs());
    findings.violations.extend(differences.into_iter().map(late));
    Ok(Report { faults, elapsed, counts: workload.counts(), agreed, findings })
}

/// Waits until every daemon's view matches the expected state. Returns the time taken, or the differences
/// that remain after `limit`.
fn settle(
    daemons: &Members<Daemons>,
    workload: &WorkloadState,
    limit: Duration,
) -> anyhow::Result<(Option<Duration>, Vec<String>)> {
    let begun = Instant::now();
    loop {
        daemons.check()?;
        let hosts = daemons.hosts();
        let truth = |member| Truth { address: hosts.address(member), offers: workload.offers(member) };
        let truth: Vec<Truth> = (0..hosts.count()).map(truth).collect();
        let differences = differences(&truth, &fetch_views(hosts));
        if differences.is_empty() {
            return Ok((Some(begun.elapsed()), differences));
        }
        if begun.elapsed() > limit {
            return Ok((None, differences));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Fetches every daemon's current view.
fn fetch_views(hosts: &Hosts) -> Vec<Option<Known>> {
    on_each(hosts.count(), |member| fetch_view(hosts, member)).into_iter().map(Result::ok).collect()
}

fn fetch_view(hosts: &Hosts, member: usize) -> anyhow::Result<Known> {
    hosts.enter(member)?;
    let at = hosts.http(member);
    Ok(Known { members: get(at, "/api/members")?, services: get(at, "/api/services")? })
}

fn get<T: DeserializeOwned>(at: std::net::SocketAddr, path: &str) -> anyhow::Result<T> {
    let answer = request(at, "GET", path, Bytes::new(), REQUEST_TIMEOUT)?;
    Ok(serde_json::from_slice(&answer)?)
}
