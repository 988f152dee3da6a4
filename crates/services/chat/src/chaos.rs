//! Fault injection for the chat: two clusters of real servers, with users who send, read, log out, log in
//! again and move between clusters.
//!
//! Each cluster has its own fault schedule, so both can fail at the same time. At the end all servers are
//! running, and every user logs in to each of their clusters and is given time to fetch their messages.
//! [`history`] lists the checked properties.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub(crate) mod clusters;
pub(crate) mod history;
pub(crate) mod plan;
mod user;

use std::fs::File;
use std::io::Write as _;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use ovid_agent::rng::Rng;
use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::{FaultKind, FaultSchedule};
use ovid_testbed::chaos::status_watch::StatusWatch;
use ovid_testbed::chaos::{Options, Progress};

use self::clusters::Clusters;
use self::history::Findings;
use self::plan::{Plan, Room, TAGS};
use self::user::{Phase, SharedState, User};
use crate::blocking::{Answer, BlockingClient, ClientEvent};
use crate::proto::{Group, Route, group, route};

/// The result of a run.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    /// The number of shards, if the chat is sharded.
    pub shards: Option<u32>,
    /// The number of injected faults of each kind.
    pub faults: Vec<(FaultKind, u64)>,
    /// How long users were active, including the recovery time after the last fault.
    pub elapsed: Duration,
    /// Statistics and violations.
    pub findings: Findings,
}

/// Runs a chat under faults. An error means that the run could not be completed. Violations are in the
/// report.
pub(crate) fn run_with_faults(
    engine: &mut Engine,
    shards: Option<u32>,
    options: &Options,
    progress: &Progress<'_>,
) -> anyhow::Result<Report> {
    ensure!(
        shards.is_none() || options.servers > 1,
        "--shards: a chat with shards needs --servers 2 or more"
    );
    let mut clusters = Clusters::new(options, shards)?;
    for servers in &clusters.servers {
        engine.mount_disks(servers, options)?;
    }
    if let Some(nats) = engine.start(options)? {
        TAGS.iter().try_for_each(|tag| nats.host_chat(&options.folder.join(format!("{tag}.json")), tag))?;
    }
    clusters.start_all()?;
    progress(Duration::ZERO, "registering the users");
    let plan = Plan::new(options.clients);
    let plan = Arc::new(if shards.is_some() { plan.in_one_cluster() } else { plan });
    let shared = Arc::new(SharedState::new(plan, clusters.clients_at.clone(), options.rate));
    let mut seeds = Rng::new(options.seed ^ USERS_SEED);
    register_all(&shared, &clusters, &mut seeds).map_err(|error| clusters.explain(error))?;
    let begun = Instant::now();
    let users = start(&shared, &mut seeds)?;
    let record =
        Mutex::new(File::create(options.folder.join(FAULT_LOG)).context("cannot create the fault log")?);
    let note = |at: Duration, what: &str| {
        let line = format!("{:.3} s: {what}\n", shared.at().as_secs_f64());
        // The result does not depend on this file, so errors are ignored.
        let _ = record.lock().unwrap_or_else(PoisonError::into_inner).write_all(line.as_bytes());
        progress(at, what);
    };
    let watches: Vec<StatusWatch> = clusters.servers.iter().map(StatusWatch::start).collect();
    let faults = engine.inject_faults_during(options, &note, || inject_faults(&mut clusters, options, &note));
    let false_reports: Vec<String> =
        watches.into_iter().filter(|_| faults.is_ok()).flat_map(StatusWatch::finish).collect();
    shared.set(Phase::Fetch);
    if faults.is_ok() {
        progress(options.duration, "all servers are running again; users are fetching their messages");
        wait_for_messages(&shared);
    }
    shared.set(Phase::End);
    let ends: Vec<_> = users.into_iter().map(JoinHandle::join).collect();
    let elapsed = begun.elapsed();
    let faults = faults?;
    clusters.check()?;
    ensure!(ends.iter().all(Result::is_ok), "a user's thread has panicked");
    let shared = Arc::into_inner(shared).context("a user's thread is still running")?;
    let mut findings = shared.into_history().into_findings();
    findings.counts.violations += false_reports.len() as u64;
    findings.violations.extend(false_reports);
    Ok(Report { shards, faults, elapsed, findings })
}

/// Registers all users and creates the groups.
fn register_all(shared: &SharedState, clusters: &Clusters, rng: &mut Rng) -> anyhow::Result<()> {
    let plan = &shared.plan;
    for (user, person) in plan.users.iter().enumerate() {
        for &cluster in &person.clusters {
            let client = log_in(shared, clusters, (user, cluster), rng);
            client.with_context(|| format!("{} cannot log in to {}", person.name, TAGS[cluster]))?;
        }
    }
    for Room { name, cluster, members } in &plan.groups {
        let mut client = log_in(shared, clusters, (members[0], *cluster), rng)?;
        change_group(&mut client, name, group::Action::Create, None)?;
        for &member in &members[1..] {
            change_group(&mut client, name, group::Action::Adduser, Some(&plan.users[member].name))?;
        }
    }
    Ok(())
}

/// Logs a user in. In the user's home cluster, registers the user if needed.
fn log_in(
    shared: &SharedState,
    clusters: &Clusters,
    (user, cluster): (usize, usize),
    rng: &mut Rng,
) -> anyhow::Result<BlockingClient> {
    let mut client = shared.client(user, cluster, shared.plan.users[user].clusters[0] == cluster, rng);
    let limit = Instant::now() + SETUP_TIMEOUT;
    while Instant::now() < limit {
        clusters.check()?;
        match client.next(STEP) {
            Some(ClientEvent::LoggedIn { .. }) => return Ok(client),
            Some(ClientEvent::LogInFailed { why }) => bail!("{why}"),
            _ => {}
        }
    }
    bail!("no server accepts the log-in within {} s", SETUP_TIMEOUT.as_secs())
}

/// Creates a group or adds a member, before any fault is injected.
fn change_group(
    client: &mut BlockingClient,
    gname: &str,
    action: group::Action,
    username: Option<&str>,
) -> anyhow::Result<()> {
    let group = Group {
        gname: gname.to_owned(),
        gid: None,
        action: action.into(),
        username: username.map(str::to_owned),
    };
    let route = Route {
        path: route::Path::Group.into(),
        payload: Some(route::Payload::Group(group)),
        ..Route::default()
    };
    let own_request = client.ask(route);
    let limit = Instant::now() + SETUP_TIMEOUT;
    while Instant::now() < limit {
        match client.next(STEP) {
            Some(ClientEvent::Answer { request, answer: Answer::Done }) if request == own_request => {
                return Ok(());
            }
            Some(ClientEvent::Answer { request, answer }) if request == own_request => {
                bail!("cannot create or change the group {gname}: {answer:?}")
            }
            _ => {}
        }
    }
    bail!("no answer to a change of the group {gname} within {} s", SETUP_TIMEOUT.as_secs())
}

/// Starts the threads of all users.
fn start(shared: &Arc<SharedState>, seeds: &mut Rng) -> anyhow::Result<Vec<JoinHandle<()>>> {
    let users = (0..shared.plan.users.len()).map(|number| {
        let user = User::new(number, shared, seeds.fork());
        let name = shared.plan.users[number].name.clone();
        thread::Builder::new().name(name).spawn(move || user.run()).context("cannot start a user's thread")
    });
    users.collect()
}

/// Injects faults into both clusters in parallel, and returns the number of each kind.
fn inject_faults(
    clusters: &mut Clusters,
    options: &Options,
    progress: &Progress<'_>,
) -> anyhow::Result<Vec<(FaultKind, u64)>> {
    let mut seeds = Rng::new(options.seed);
    let ending = AtomicBool::new(false);
    let outcomes: Vec<_> = thread::scope(|scope| {
        let threads = clusters.servers.iter_mut().zip(TAGS).map(|(servers, tag)| {
            let mut faults = FaultSchedule::new(seeds.number(), options.servers, &options.kinds);
            let ending = &ending;
            scope.spawn(move || {
                let progress = |at: Duration, what: &str| progress(at, &format!("{tag}: {what}"));
                servers.inject_faults(&mut faults, options.duration, ending, &progress)
            })
        });
        // Collect the iterator, so that both threads start before the first one is joined.
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(thread::ScopedJoinHandle::join).collect()
    });
    let mut counts: Vec<(FaultKind, u64)> = options.kinds.iter().map(|&kind| (kind, 0)).collect();
    for outcome in outcomes {
        let faults = outcome.map_err(|_| anyhow!("the thread that injects faults has panicked"))??;
        for (count, (_, more)) in counts.iter_mut().zip(faults) {
            count.1 += more;
        }
    }
    Ok(counts)
}

/// Waits until every message has been delivered, or until a timeout. The timeout is shorter if a violation
/// has already been found.
fn wait_for_messages(shared: &SharedState) {
    let begun = Instant::now();
    let limit = || if shared.history().is_clean() { FETCH_TIMEOUT } else { FETCH_TIMEOUT / 20 };
    while begun.elapsed() < limit() && !shared.is_complete() {
        thread::sleep(STEP);
    }
}

/// The file that lists all injected faults, in the run's folder.
const FAULT_LOG: &str = "strikes.log";
/// The timeout for registering a user while the servers are still starting.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long users may take to fetch all messages once all servers are running.
const FETCH_TIMEOUT: Duration = Duration::from_secs(120);
const STEP: Duration = Duration::from_millis(200);
/// Mixed into the seed, so that users and faults draw from different random streams.
const USERS_SEED: u64 = 0x00c1_1e18;
