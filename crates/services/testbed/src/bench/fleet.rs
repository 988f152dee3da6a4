//! The servers under measurement: their process groups, their standard error, and the connections on which
//! the benchmark, acting as their *master*, sends commands.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::Signal;

use super::groups::{Group, start_quietly};
use super::master::Master;
use super::system::{Ports, System};
use super::usage::{Memory, Usage, is_stopped};

/// How long the servers of a new grid may take to see each other.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// The text that `Group::leader_end` returns for a successful exit. Such an exit is not a failure, because a
/// start script may exit and leave its server running in the background.
const CLEAN_EXIT: &str = "exited with status 0";
const EXIT_TIMEOUT: Duration = Duration::from_millis(200);
const PORT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const STDERR_BYTES_SHOWN: usize = 2000;

/// A required port is in use. Nothing has been started.
#[derive(Debug, thiserror::Error)]
#[error(
    "port {port}, where server {id} listens for {whom}, is in use; stop the process that holds it (see `ss \
     -tlnp`) or choose {option}"
)]
pub(crate) struct PortInUse {
    port: u16,
    id: usize,
    whom: &'static str,
    option: &'static str,
}

/// The servers of one grid. Dropping the fleet kills them all.
#[derive(Debug)]
pub(crate) struct Fleet {
    system: System,
    n: usize,
    ports: Ports,
    servers: Vec<Option<Server>>,
}

/// A server process whose standard error is kept for error messages.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) group: Group,
    stderr: File,
}

impl Server {
    pub(super) fn start(command: &mut Command) -> anyhow::Result<Self> {
        let stderr = scratch_file().context("cannot create a file for the server's standard error")?;
        Ok(Self { group: start_quietly(command, stderr.try_clone()?)?, stderr })
    }

    /// The tail of the server's standard error. Reading it does not move the file offset, which is shared
    /// with the server's process.
    pub(super) fn tail(&self) -> String {
        let length = self.stderr.metadata().map_or(0, |metadata| metadata.len());
        let offset = length.saturating_sub(STDERR_BYTES_SHOWN as u64);
        let mut bytes = vec![0; STDERR_BYTES_SHOWN];
        let count = self.stderr.read_at(&mut bytes, offset).unwrap_or(0);
        String::from_utf8_lossy(&bytes[..count]).into_owned()
    }
}

impl Fleet {
    /// Creates a grid of `n` servers without starting them. Checks that all ports are free.
    pub(crate) fn new(system: &System, n: usize, ports: Ports) -> anyhow::Result<Self> {
        check_ports(n, ports)?;
        Ok(Self { system: system.clone(), n, ports, servers: (0..n).map(|_| None).collect() })
    }

    /// Starts all servers and waits until each one reports that all servers are alive. Returns the master
    /// connections, indexed by id.
    pub(crate) fn launch(system: &System, n: usize, ports: Ports) -> anyhow::Result<(Self, Vec<Master>)> {
        let mut fleet = Self::new(system, n, ports)?;
        for id in 0..n {
            fleet.start(id)?;
        }
        let all: Vec<usize> = (0..n).collect();
        let masters = fleet.await_alive(&all, &all)?;
        Ok((fleet, masters))
    }

    /// The number of servers in the grid, running or not.
    pub(crate) fn n(&self) -> usize {
        self.n
    }

    /// Starts one server.
    pub(crate) fn start(&mut self, id: usize) -> anyhow::Result<()> {
        self.servers[id] = Some(Server::start(&mut self.system.command(id, self.n, self.ports)?)?);
        Ok(())
    }

    /// Kills one server, simulating a crash.
    pub(crate) fn kill(&mut self, id: usize) {
        self.servers[id] = None;
    }

    /// The process group of a running server.
    pub(crate) fn group(&self, id: usize) -> anyhow::Result<&Group> {
        Ok(&self.servers[id].as_ref().with_context(|| format!("server {id} is not running"))?.group)
    }

    /// The resources used by all running servers, including their child processes.
    pub(crate) fn usage(&self) -> anyhow::Result<Usage> {
        Usage::of_groups(&self.groups())
    }

    /// The memory of each running server, by id.
    pub(crate) fn memory(&self) -> anyhow::Result<Vec<Memory>> {
        Memory::of_each_group(&self.groups())
    }

    fn groups(&self) -> Vec<i32> {
        self.servers.iter().flatten().map(|server| server.group.pgid()).collect()
    }

    /// Waits for each of the servers `ids` in turn to report exactly the servers `expected` as alive.
    pub(crate) fn await_alive(&self, ids: &[usize], expected: &[usize]) -> anyhow::Result<Vec<Master>> {
        let deadline = Instant::now() + READY_TIMEOUT;
        ids.iter()
            .map(|&id| self.await_server(id, expected, deadline).map_err(|e| self.explain(id, e)))
            .collect()
    }

    fn await_server(&self, id: usize, expected: &[usize], deadline: Instant) -> anyhow::Result<Master> {
        let mut master = self.connect(id, deadline)?;
        loop {
            let alive = master.alive()?;
            if alive == expected {
                return Ok(master);
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "it reports {alive:?} alive instead of {expected:?} after {} s",
                READY_TIMEOUT.as_secs()
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Connects to a server's master port, retrying until the server listens.
    pub(crate) fn connect(&self, id: usize, deadline: Instant) -> anyhow::Result<Master> {
        loop {
            match Master::connect(self.ports.master(id)?) {
                Ok(master) => return Ok(master),
                Err(error) => {
                    let failed_start = self.exit_of(id).filter(|end| end != CLEAN_EXIT);
                    anyhow::ensure!(failed_start.is_none(), "it exited before opening its master port");
                    anyhow::ensure!(Instant::now() < deadline, "its master port is not open: {error}");
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Adds the server's name, its exit status and the tail of its standard error to an error.
    pub(crate) fn explain(&self, id: usize, error: anyhow::Error) -> anyhow::Error {
        // A dying process's connections break shortly before its exit becomes visible.
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let mut end = self.exit_of(id);
        while end.is_none() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            end = self.exit_of(id);
        }
        let end = end.map_or_default(|end| format!(" {end}"));
        let output = self.servers[id].as_ref().map_or_default(Server::tail);
        let output = match output.trim_end() {
            "" => String::new(),
            output => format!("; the end of its standard error:\n{output}\nbenchmark error"),
        };
        let others = self.describe_other_failures(id);
        error.context(format!("server {id} of {} ({}){end}{others}{output}", self.n, self.system.name()))
    }

    /// Describes the servers other than `id` that have exited or are suspended. Server `id` may have failed
    /// only because it was waiting for them.
    fn describe_other_failures(&self, id: usize) -> String {
        let state = |other: usize| {
            let server = self.servers[other].as_ref()?;
            let stopped = || is_stopped(server.group.pgid()).then(|| "is stopped".to_owned());
            let state = server.group.leader_end().filter(|end| end != CLEAN_EXIT).or_else(stopped)?;
            Some(format!(", while server {other} {state}"))
        };
        (0..self.n).filter(|&other| other != id).filter_map(state).collect()
    }

    fn exit_of(&self, id: usize) -> Option<String> {
        self.servers[id].as_ref().and_then(|server| server.group.leader_end())
    }
}

impl Drop for Fleet {
    /// Kills all servers before waiting for any. Otherwise the servers that are killed last would react to
    /// the loss of the others.
    fn drop(&mut self) {
        for server in self.servers.iter().flatten() {
            // Signalling fails if the group has already exited, which is fine.
            let _ = server.group.signal(Signal::KILL);
        }
    }
}

/// Fails unless all ports of `n` servers are free.
pub(super) fn check_ports(n: usize, ports: Ports) -> anyhow::Result<()> {
    for id in 0..n {
        let wanted = [
            (ports.master(id)?, "its master", "another --master-base"),
            (ports.link(id)?, "other servers", "another --link-base"),
        ];
        for (port, whom, option) in wanted {
            if !wait_until_free(port) {
                return Err(PortInUse { port, id, whom, option }.into());
            }
        }
    }
    Ok(())
}

/// Whether a port is free or becomes free shortly. The wait is needed because the previous grid's processes
/// may still be exiting.
fn wait_until_free(port: u16) -> bool {
    let deadline = Instant::now() + PORT_TIMEOUT;
    loop {
        match TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            Ok(_) => return true,
            Err(_) if Instant::now() > deadline => return false,
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    }
}

/// Creates an unlinked temporary file, which exists only while it is open.
fn scratch_file() -> std::io::Result<File> {
    static COUNTER: AtomicU64 = AtomicU64::new(0);
    let number = COUNTER.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("ovid-bench-{}-{number}", std::process::id()));
    let file = File::options().read(true).append(true).create_new(true).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}
