//! The running servers of one engine (an implementation of a replicated log). A benchmark can kill and
//! restart them. At the end of the run they are killed and their data is removed.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::Signal;

use super::engine::Engine;
use super::load::Client;
use super::nats_cluster::NatsCluster;
use super::place::{LogState, Place};
use crate::bench::fleet::{self, Server};
use crate::bench::groups::{Folder, Group};
use crate::bench::system::Ports;
use crate::bench::usage::{Usage, resident_kib_max};

/// How long the servers may take to elect a leader that accepts records.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the servers may take to apply all records.
const APPLY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The servers of one engine. Dropping it kills them and removes their data.
#[derive(Debug)]
pub struct Cluster {
    engine: Engine,
    places: Vec<Place>,
    servers: Vec<Option<Server>>,
    /// The nats-servers that store the log, if the engine keeps its log on JetStream.
    nats: Option<NatsCluster>,
    connections: std::cell::Cell<u64>,
    folder: Folder,
}

impl Cluster {
    /// Starts all servers at once and waits until one of them leads and has accepted a record.
    pub fn start(engine: &Engine, n: usize, ports: Ports, data: &Path) -> anyhow::Result<Self> {
        Self::start_with(engine, n, ports, data, &[])
    }

    /// Like [`Cluster::start`], but if the engine is an `Engine::Service`, such as the chat, adds `attrs` to
    /// its configuration.
    pub fn start_with(
        engine: &Engine,
        n: usize,
        ports: Ports,
        data: &Path,
        attrs: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let count = engine.servers(n);
        fleet::check_ports(count, ports)?;
        let folder = Folder::create_in(data, "ovid-bench-data")?;
        let place = |id: usize| {
            Ok(Place {
                client_port: ports.master(id)?,
                peer_port: ports.link(id)?,
                folder: folder.path().join(format!("server-{id}")),
            })
        };
        let places = (0..count).map(place).collect::<anyhow::Result<Vec<Place>>>()?;
        engine.prepare(&places, folder.path(), attrs)?;
        let mut nats = None;
        if let Engine::OnJetStream(program) = engine {
            let started =
                NatsCluster::start(program, Ipv4Addr::LOCALHOST.into(), ports.link_base, folder.path())?;
            nats.insert(started).host_logs(&folder.path().join("ovid.json"), "ledger")?;
        }
        let servers = places.iter().map(|_| None).collect();
        let connections = std::cell::Cell::default();
        let mut cluster = Self { engine: engine.clone(), places, servers, nats, connections, folder };
        for id in 0..count {
            cluster.start_server(id)?;
        }
        cluster.await_leader(READY_TIMEOUT)?;
        Ok(cluster)
    }

    /// The number of servers.
    pub fn size(&self) -> usize {
        self.places.len()
    }

    pub(in crate::bench) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// The ports and data folders of the servers.
    pub fn places(&self) -> &[Place] {
        &self.places
    }

    /// Starts one server. If its previous process still exists, first kills it and waits for it to exit.
    pub(in crate::bench) fn start_server(&mut self, id: usize) -> anyhow::Result<()> {
        self.servers[id] = None;
        self.servers[id] =
            Some(Server::start(&mut self.engine.command(&self.places, self.folder.path(), id)?)?);
        Ok(())
    }

    /// Sends SIGKILL to one server without waiting for it to exit. Returns the time just before the signal.
    pub(in crate::bench) fn kill(&self, id: usize) -> anyhow::Result<Instant> {
        self.signal(id, Signal::KILL)
    }

    /// Sends SIGSTOP to one server. Returns the time just before the signal.
    pub(in crate::bench) fn freeze(&self, id: usize) -> anyhow::Result<Instant> {
        self.signal(id, Signal::STOP)
    }

    /// Resumes a frozen server.
    pub(in crate::bench) fn thaw(&self, id: usize) -> anyhow::Result<()> {
        self.signal(id, Signal::CONT).map(drop)
    }

    fn signal(&self, id: usize, signal: Signal) -> anyhow::Result<Instant> {
        let server = self.servers[id].as_ref().with_context(|| format!("server {id} is not running"))?;
        let begin = Instant::now();
        server.group.signal(signal)?;
        Ok(begin)
    }

    /// Kills all servers at once, like a power failure that spares the disks.
    pub(in crate::bench) fn kill_all(&mut self) {
        for server in self.servers.iter().flatten() {
            // Signalling fails if the group has already exited, which is fine.
            let _ = server.group.signal(Signal::KILL);
        }
        self.servers.iter_mut().for_each(|server| *server = None);
    }

    /// The state that each server reports.
    pub(in crate::bench) fn states(&self) -> Vec<Option<LogState>> {
        self.engine.states(&self.places)
    }

    /// Waits until a leader accepts a record, and returns its id.
    pub fn await_leader(&self, timeout: Duration) -> anyhow::Result<usize> {
        let deadline = Instant::now() + timeout;
        loop {
            let leader = self.accepting_leader();
            if let Ok(leader) = leader {
                return Ok(leader);
            }
            self.check_alive()?;
            if Instant::now() > deadline {
                return leader.map_err(|error| {
                    self.explain(
                        error.context(format!("no server accepted a record within {} s", timeout.as_secs())),
                    )
                });
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn accepting_leader(&self) -> anyhow::Result<usize> {
        self.engine.complete(&self.places)?;
        let states = self.states();
        let leads = |state: &Option<LogState>| state.is_some_and(|state| state.is_leader);
        let leader = states.iter().position(leads).context("there is no leader")?;
        let mut client = self.client(leader)?;
        client.append_once(READY_TIMEOUT / 10)?;
        Ok(leader)
    }

    /// Waits until every server has caught up with the most advanced one and has applied at least `at_least`
    /// records.
    pub(in crate::bench) fn await_all_applied(&self, at_least: u64) -> anyhow::Result<()> {
        let deadline = Instant::now() + APPLY_TIMEOUT;
        loop {
            let states = self.states();
            let furthest = states.iter().flatten().map(|state| state.applied).max().unwrap_or(0);
            let wanted = furthest.max(at_least);
            if states.iter().all(|state| state.is_some_and(|state| state.applied >= wanted)) {
                return Ok(());
            }
            self.check_alive()?;
            if Instant::now() > deadline {
                let error = anyhow::anyhow!("after {} s: {states:?}", APPLY_TIMEOUT.as_secs());
                return Err(self.explain(error.context("not all servers have applied all records")));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Connects a client to one server, including the handshake.
    pub(in crate::bench) fn client(&self, id: usize) -> anyhow::Result<Client> {
        let place = &self.places[id];
        let connection = self.connections.get();
        self.connections.set(connection + 1);
        let stream = place.connect().with_context(|| format!("server {id} cannot be reached"))?;
        Client::open(stream, self.engine.wire(place, id, connection))
    }

    /// The resources used by all servers.
    pub fn usage(&self) -> Option<Usage> {
        Usage::of_groups(&self.groups()).ok()
    }

    /// The highest peak memory of any server since its start, in MiB.
    pub fn resident_mib_max(&self) -> f64 {
        let kib = self.groups().into_iter().filter_map(resident_kib_max).max();
        kib.map_or(f64::NAN, |kib| crate::bench::stats::as_f64(kib) / 1024.0)
    }

    /// The disk space of all servers' files, in bytes.
    pub(in crate::bench) fn disk_bytes(&self) -> u64 {
        allocated_bytes(self.folder.path())
    }

    fn groups(&self) -> Vec<i32> {
        let nats = self.nats.iter().flat_map(|nats| nats.servers.groups().iter().flatten());
        self.servers.iter().flatten().map(|server| &server.group).chain(nats).map(Group::pgid).collect()
    }

    fn check_alive(&self) -> anyhow::Result<()> {
        for (id, server) in self.servers.iter().enumerate() {
            if let Some(end) = server.as_ref().and_then(|server| server.group.leader_end()) {
                return Err(self.explain(anyhow::anyhow!("server {id} {end}")));
            }
        }
        Ok(())
    }

    /// Adds the tail of each server's standard error to an error.
    pub fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let mut output = String::new();
        for (id, server) in self.servers.iter().enumerate() {
            let text = server.as_ref().map_or_default(Server::tail);
            let end = server.as_ref().and_then(|server| server.group.leader_end()).unwrap_or_default();
            if !text.trim().is_empty() || !end.is_empty() {
                let text = text.trim_end();
                let _ = write!(output, "\nserver {id} {end}; the end of its standard error:\n{text}");
            }
        }
        error.context(format!("{} failed{output}\nbenchmark error", self.engine.name()))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// The disk space used by the files under a folder. Files that are deleted during the scan are skipped.
fn allocated_bytes(folder: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}
