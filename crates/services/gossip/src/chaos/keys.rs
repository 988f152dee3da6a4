//! Injects faults into real voters (the daemons that replicate keys with Raft) while the [clients](Clients)
//! of the `keys` scenario use keys, sessions and locks. One additional daemon does not vote, and is exempt
//! from faults.
//!
//! Each client runs on its daemon's host, so a voter that is cut off still gets requests. After the last
//! fault, every key is read once more.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_grid::http::{HttpError, request};
use ovid_testbed::chaos::engine::Engine;
use ovid_testbed::chaos::faults::{FaultKind, FaultSchedule};
use ovid_testbed::chaos::network::Network;
use ovid_testbed::chaos::servers::{Disk, Launch, NetworkLinks, Servers};
use ovid_testbed::chaos::status_watch::StatusWatch;
use ovid_testbed::chaos::workers::Workers;
use ovid_testbed::chaos::{Options, Progress, control_of, create_folder};

use crate::daemon::Key;
use crate::sim::keys::clients::{Action, Clients, Counts, Reply};

pub(crate) struct Report {
    /// The number of injected faults of each kind.
    pub(crate) faults: Vec<(FaultKind, u64)>,
    pub(crate) counts: Counts,
    pub(crate) violations: Vec<String>,
    pub(crate) undecided: Option<String>,
}

/// The state that the client threads share.
struct Workload {
    clients: Mutex<Clients>,
    begun: Instant,
}

/// The number of ports per daemon: one each for peers, HTTP and DNS.
pub(crate) const PORTS: usize = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for a daemon to start serving keys, both at startup and after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the daemons under fault injection. An error means that the run was inconclusive.
pub(crate) fn run(engine: &mut Engine, options: &Options, progress: &Progress<'_>) -> anyhow::Result<Report> {
    create_folder(&options.folder)?;
    let network = has_namespaces(options).then(|| Network::create(options.servers)).transpose()?;
    let links = network.map(|network| NetworkLinks { network: Arc::new(network), first: 0 });
    let launches = (0..options.servers).map(|voter| launch(options, voter)).collect();
    let disks = (0..options.servers).map(|voter| disk(options, voter)).collect();
    let mut voters = Servers::new(&options.folder, launches, links).with_disks(disks);
    let mut other = Servers::new(&options.folder, vec![launch(options, options.servers)], None);
    engine.mount_disks(&voters, options)?;
    progress(Duration::ZERO, "starting the daemons");
    voters.start_all()?;
    other.start_all()?;
    let workload = Arc::new(Workload::new(options));
    let read_all = |voters: &Servers| {
        workload.read_all(port(options, options.servers, 1), || voters.check().and(other.check()))
    };
    read_all(&voters).context("the group has not formed")?;
    let workers = start_clients(options, &workload)?;
    let mut schedule = FaultSchedule::new(options.seed, options.servers, &options.kinds);
    let watch = StatusWatch::start(&voters);
    let faults = engine.inject_faults_during(options, progress, || {
        voters.inject_faults(&mut schedule, options.duration, &AtomicBool::new(false), progress)
    });
    let false_reports = if faults.is_ok() { watch.finish() } else { Vec::new() };
    workers.finish()?;
    let faults = faults?;
    progress(options.duration, "all voters are running again; reading every key once more");
    let recovered = read_all(&voters).map_err(|error| format!("after the last fault: {error:#}"));
    let mut clients = workload.clients();
    let results =
        [clients.check_exclusion(), clients.check_ttls(), clients.check_linearizable(true), recovered];
    let violations = results.into_iter().filter_map(Result::err).chain(false_reports).collect();
    Ok(Report { faults, counts: clients.counts, violations, undecided: clients.undecided() })
}

fn start_clients(options: &Options, workload: &Arc<Workload>) -> anyhow::Result<Workers> {
    let (mut workers, mut rng) = (Workers::default(), Rng::new(!options.seed));
    for client in 0..options.clients {
        let daemon = client % (options.servers + 1);
        let has_own_namespace = has_namespaces(options) && daemon < options.servers;
        let (at, interval) = (port(options, daemon, 1), Duration::from_secs(1) / options.rate);
        let (workload, mut rng) = (Arc::clone(workload), rng.fork());
        workers.spawn(&format!("client-{}", client + 1), move |ending| {
            if has_own_namespace {
                Network::enter_host(daemon)?;
            }
            while !ending.load(Ordering::Relaxed) {
                let sent = Instant::now();
                workload.call(at, |clients, now| clients.choose(now, &name_of(daemon), &mut rng));
                thread::sleep(interval.saturating_sub(sent.elapsed()));
            }
            Ok(())
        })?;
    }
    Ok(workers)
}

impl Workload {
    fn new(options: &Options) -> Self {
        let mut clients = Clients::new(Duration::from_millis(200));
        // Any voter may be declared dead at any time, which ends the sessions that depend on its health. So
        // only sessions without health checks are required to last for their TTL.
        for daemon in 0..=options.servers {
            clients.mark_unhealthy(&name_of(daemon), Time::from_nanos(u64::MAX));
        }
        Self { clients: Mutex::new(clients), begun: Instant::now() }
    }

    fn clients(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes one request. Returns `None` if the store answered it, and otherwise the reason for the failure.
    fn call(&self, at: SocketAddr, choose: impl FnOnce(&mut Clients, Time) -> Action) -> Option<String> {
        let now = || Time::since_start(self.begun.elapsed());
        let (call, sent) = {
            let mut clients = self.clients();
            let action = choose(&mut clients, now());
            clients.start(now(), action)
        };
        let result =
            request(at, &sent.method, &format!("{}?{}", sent.path, sent.query), sent.body, REQUEST_TIMEOUT);
        let reply = match &result {
            Ok(body) => Reply::Response { status: 200, body: String::from_utf8_lossy(body).into() },
            Err(HttpError::Refused { status, text }) => {
                Reply::Response { status: *status, body: text.clone() }
            }
            Err(HttpError::NoConnection(_)) => Reply::NotSent,
            Err(HttpError::NoAnswer(_)) => Reply::Lost,
        };
        let is_answered = self.clients().finish(now(), &call, &reply);
        result.err().filter(|_| !is_answered).map(|error| error.to_string())
    }

    fn read_all(
        &self,
        at: SocketAddr,
        check_processes: impl Fn() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let reads = self.clients().last_reads();
        for read in reads {
            let limit = Instant::now() + RECOVERY_TIMEOUT;
            while let Some(why) = self.call(at, |_, _| read.clone()) {
                check_processes()?;
                ensure!(Instant::now() < limit, "keys cannot be read for {RECOVERY_TIMEOUT:?}: {why}");
                thread::sleep(POLL_INTERVAL);
            }
        }
        check_processes()
    }
}

fn has_namespaces(options: &Options) -> bool {
    options.kinds.contains(&FaultKind::Cut)
}

fn name_of(daemon: usize) -> String {
    format!("host-{}", daemon + 1)
}

/// One of a daemon's [`PORTS`], on the loopback address.
fn port(options: &Options, daemon: usize, offset: usize) -> SocketAddr {
    let offset = u16::try_from(daemon * PORTS + offset).expect("there are few daemons");
    (Ipv4Addr::LOCALHOST, options.base_port + offset).into()
}

/// The address at which other daemons reach a daemon.
fn address(options: &Options, daemon: usize) -> SocketAddr {
    let mut address = port(options, daemon, 0);
    if has_namespaces(options) {
        address.set_ip(if daemon < options.servers { Network::host(daemon) } else { Network::HUB });
    }
    address
}

fn data(options: &Options, daemon: usize) -> PathBuf {
    options.folder.join("data").join(name_of(daemon))
}

/// The target of a daemon's disk faults. A wiped daemon cannot start on a full disk, so in a run with wipes
/// the faults affect only the voter's log.
fn disk(options: &Options, daemon: usize) -> Disk {
    let mut data = data(options, daemon);
    if options.kinds.contains(&FaultKind::Wipe) {
        data.push("gossip/voter.store");
    }
    Disk { data, control: control_of(port(options, daemon, 1)) }
}

fn launch(options: &Options, daemon: usize) -> Launch {
    let (name, own, control) = (name_of(daemon), address(options, daemon), disk(options, daemon).control);
    let mut flags = vec![
        format!("--name={name}"),
        format!("--key={}", Key::new([7; 32]).to_text()),
        format!("--bind={}", own.ip()),
        format!("--port={}", own.port()),
        format!("--http={}", port(options, daemon, 1)),
        format!("--dns={}", port(options, daemon, 2)),
        format!("--control={control}"),
    ];
    flags.extend((daemon < options.servers).then(|| format!("--voters={}", options.servers)));
    let contacts = (0..=options.servers).filter(|contact| *contact != daemon);
    flags.extend(contacts.map(|contact| format!("--join={}", address(options, contact))));
    let mut arguments: Vec<OsString> =
        ["gossip", "serve", "-v", "--die-with-parent", "--data"].map(Into::into).into();
    arguments.push(data(options, daemon).into());
    arguments.extend(flags.into_iter().map(Into::into));
    Launch { name, arguments }
}
