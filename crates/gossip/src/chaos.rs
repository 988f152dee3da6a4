//! Fault injection into an overlay of real gossip daemons, while programs on their hosts register services and publish events.
//!
//! Several daemons fail at the same time: they are killed, frozen, cut off and moved to other addresses ([`faults`]).
//!
//! **What is checked.**
//! - *agreement*: [`SETTLE_LIMIT`] after the last fault, all daemons know the same members and services, and that is the truth ([`agreement`]).
//! - *the living*: no daemon misses a living member that it reaches for longer than [`findings::MISSING_MAX`].
//! - *the dead*: a member that is gone is noticed within [`findings::NOTICE_MAX`].
//! - *events*: an acknowledged event arrives at each member that its publisher reaches for [`findings::DUE_AFTER`], and nowhere twice.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub mod agreement;
pub mod daemons;
pub mod findings;
pub mod logs;
pub mod programs;
pub mod timeline;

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
use self::programs::{Counts, Ledger, Programs};

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long programs were active.
    pub elapsed: Duration,
    pub counts: Counts,
    /// How long after the last fault all daemons agreed.
    pub agreed: Option<Duration>,
    pub findings: Findings,
}

/// When all daemons have to agree after the last fault. Members that have lost each other greet each other after 15 s at the latest.
pub const SETTLE_LIMIT: Duration = Duration::from_secs(30);
/// The time limit for the start of all daemons.
const START_LIMIT: Duration = Duration::from_secs(60);
/// The time limit for an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const STEP: Duration = Duration::from_millis(200);
/// Gives the programs other random numbers than the faults.
const PROGRAMS_SEED: u64 = 0x6055_1b00;

/// Runs an overlay under faults. An error means that the run has no result.
pub fn run(options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    create_folder(&options.folder)?;
    let journal = Arc::new(Journal::create(&options.folder)?);
    let ledger = Arc::new(Ledger::new(options.servers));
    let mut daemons = Members::new(options, &journal, Daemons::new(options.seed, &ledger))?;
    let hosts = Arc::clone(daemons.hosts());
    let logs = LogReader::start(&journal, daemons.logs())?;
    progress(Duration::ZERO, "the daemons start");
    daemons.start_all()?;
    let (_, missing) = settle(&daemons, &ledger, START_LIMIT)?;
    if let Some(first) = missing.first() {
        bail!("the daemons have not found each other within {} s: {first}", START_LIMIT.as_secs());
    }
    let begun = Instant::now();
    let seed = Rng::new(options.seed ^ PROGRAMS_SEED);
    let programs = Programs::start(&hosts, &journal, &ledger, (seed, options.rate))?;
    let plan = faults::plan(options.seed, options.servers, &options.kinds, options.duration);
    let faults = daemons.inject_all(&plan, &options.kinds, progress);
    let programs = programs.finish();
    let (faults, elapsed) = (faults?, begun.elapsed());
    programs?;
    progress(options.duration, "all daemons run again, and have to agree");
    let (agreed, differences) = settle(&daemons, &ledger, SETTLE_LIMIT)?;
    // The last events have their time as well.
    thread::sleep(DUE_AFTER.saturating_sub(agreed.unwrap_or(DUE_AFTER)));
    logs.close()?;
    let end = journal.now();
    // The daemons are killed, and write no longer.
    drop(daemons);
    let records = Arc::into_inner(journal).context("all threads have ended")?.into_records();
    let mut findings = Findings::new(options.servers, &records, &ledger.events(), end);
    let late = |what| format!("{} s after the last fault: {what}", SETTLE_LIMIT.as_secs());
    findings.violations.extend(differences.into_iter().map(late));
    Ok(Report { faults, elapsed, counts: ledger.counts(), agreed, findings })
}

/// Waits until all daemons know the truth. Returns how long that took, or the differences that are left after the time limit.
fn settle(
    daemons: &Members<Daemons>,
    ledger: &Ledger,
    limit: Duration,
) -> anyhow::Result<(Option<Duration>, Vec<String>)> {
    let begun = Instant::now();
    loop {
        daemons.check()?;
        let hosts = daemons.hosts();
        let truth = |member| Truth { address: hosts.address(member), offers: ledger.offers(member) };
        let truth: Vec<Truth> = (0..hosts.count()).map(truth).collect();
        let differences = differences(&truth, &ask_all(hosts));
        if differences.is_empty() {
            return Ok((Some(begun.elapsed()), differences));
        }
        if begun.elapsed() > limit {
            return Ok((None, differences));
        }
        thread::sleep(STEP);
    }
}

/// What each daemon knows now.
fn ask_all(hosts: &Hosts) -> Vec<Option<Known>> {
    on_each(hosts.count(), |member| ask(hosts, member)).into_iter().map(Result::ok).collect()
}

fn ask(hosts: &Hosts, member: usize) -> anyhow::Result<Known> {
    hosts.enter(member)?;
    let at = hosts.http(member);
    Ok(Known { members: get(at, "/api/members")?, services: get(at, "/api/services")? })
}

fn get<T: DeserializeOwned>(at: std::net::SocketAddr, path: &str) -> anyhow::Result<T> {
    let answer = request(at, "GET", path, Bytes::new(), ANSWER_LIMIT)?;
    Ok(serde_json::from_slice(&answer)?)
}
