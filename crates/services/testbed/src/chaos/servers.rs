//! Server processes and the faults injected into them. A server can be frozen, isolated, or killed and then
//! restarted from the data on its disk.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use ovid_server::server::CONTROL_TOKEN_VARIABLE;
use rustix::process::Signal;

use super::faults::{Fault, FaultKind, FaultSchedule};
use super::injector::Injector;
use super::network::Network;
use super::rollback::Copies;
use super::{Progress, control_token};
use crate::bench::groups::Group;

/// The command that starts a server.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The name of the server and of its log file.
    pub name: String,
    pub arguments: Vec<OsString>,
}

/// A server's data folder, and the control port that reports whether its data is complete.
#[derive(Clone, Debug)]
pub struct Disk {
    /// The data folder, which belongs to this server alone.
    pub data: PathBuf,
    pub control: SocketAddr,
}

/// The servers of a cluster, identified by index.
#[derive(Debug)]
pub struct Servers {
    /// The executable to run; `None` for the current one.
    program: Option<PathBuf>,
    launches: Vec<Launch>,
    running: Vec<Option<Group>>,
    /// The folder of the log files.
    folder: PathBuf,
    network_links: Option<NetworkLinks>,
    /// The servers' disks. Empty if no disk may be wiped.
    disks: Vec<Disk>,
    /// `None` unless disks may be rolled back.
    copies: Option<Copies>,
    is_rolled_back: bool,
}

/// The network links of the servers.
#[derive(Clone, Debug)]
pub struct NetworkLinks {
    pub network: Arc<Network>,
    /// The first server's number in the network. The other servers are numbered consecutively.
    pub first: usize,
}

impl Servers {
    /// Creates the servers without starting them.
    pub fn new(folder: &Path, launches: Vec<Launch>, network_links: Option<NetworkLinks>) -> Self {
        let running = launches.iter().map(|_| None).collect();
        Self {
            program: None,
            launches,
            running,
            folder: folder.to_owned(),
            network_links,
            disks: Vec::new(),
            copies: None,
            is_rolled_back: false,
        }
    }

    /// Allows faults that wipe these disks.
    #[must_use]
    pub fn with_disks(mut self, disks: Vec<Disk>) -> Self {
        self.disks = disks;
        self
    }

    /// The disks, each with its server's number in the `Network`. The number is `None` if the server has no
    /// network namespace of its own.
    pub(super) fn disks(&self) -> impl Iterator<Item = (&Disk, Option<usize>)> {
        let first = self.network_links.as_ref().map(|links| links.first);
        self.disks.iter().enumerate().map(move |(server, disk)| (disk, first.map(|first| first + server)))
    }

    /// Runs `program` instead of the current executable.
    pub(crate) fn with_program(self, program: &Path) -> Self {
        Self { program: Some(program.to_owned()), ..self }
    }

    pub fn start_all(&mut self) -> anyhow::Result<()> {
        (0..self.launches.len()).try_for_each(|server| self.start(server))
    }

    /// Fails if a server has exited unexpectedly.
    pub fn check(&self) -> anyhow::Result<()> {
        for (launch, group) in self.launches.iter().zip(&self.running) {
            check(group.as_ref(), &launch.name, &self.folder)?;
        }
        Ok(())
    }

    /// Injects faults for `duration`, or until `ending` is set. On success, all servers are running again. On
    /// an error, this function sets `ending`, which also stops the faults in the run's other clusters.
    pub fn inject_faults(
        &mut self,
        faults: &mut FaultSchedule,
        duration: Duration,
        ending: &AtomicBool,
        progress: &Progress<'_>,
    ) -> anyhow::Result<Vec<(FaultKind, u64)>> {
        // A disk that another writer fills is a mount point, and may have no room for the copy.
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let is_plain = self
            .disks
            .iter()
            .all(|disk| device(&disk.data).is_none_or(|it| Some(it) == device(&self.folder)));
        self.copies = (faults.kinds().contains(&FaultKind::Wipe) && is_plain).then(Copies::default);
        let counts = self.apply(faults.steps(1), duration, || ending.load(Ordering::Relaxed), progress);
        let counts = counts.inspect_err(|_| ending.store(true, Ordering::Relaxed))?;
        Ok(faults.kinds().iter().map(|kind| (*kind, counts.get(kind).copied().unwrap_or(0))).collect())
    }

    /// Each server's process group, or `None` while the server is down.
    pub(crate) fn groups(&self) -> &[Option<Group>] {
        &self.running
    }

    pub(crate) fn log(&self, server: usize) -> PathBuf {
        log_path(&self.folder, &self.launches[server].name)
    }

    fn start(&mut self, server: usize) -> anyhow::Result<()> {
        self.start_with(server, |command| command)
    }

    /// Starts a server with the data on its disk. `amend` may modify the command first.
    pub(super) fn start_with(
        &mut self,
        server: usize,
        amend: impl FnOnce(&mut Command) -> &mut Command,
    ) -> anyhow::Result<()> {
        let program = self.program.clone().map_or_else(own_program, Ok)?;
        let mut command = match &self.network_links {
            Some(NetworkLinks { network, first }) => network.command(first + server, &program),
            None => Command::new(program),
        };
        let Launch { name, arguments } = &self.launches[server];
        self.running[server] = Some(launch(amend(command.args(arguments)), name, &self.folder)?);
        Ok(())
    }

    pub(super) fn kill(&mut self, server: usize) {
        self.running[server] = None;
    }

    pub(super) fn signal(&self, server: usize, signal: Signal) -> anyhow::Result<()> {
        self.running[server].as_ref().context("the server is not running")?.signal(signal)
    }

    /// Applies a change such as [`Network::cut`] to a server's network link.
    pub(super) fn change_link(
        &self,
        server: usize,
        change: fn(&Network, usize) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let links = self.network_links.as_ref().context("the servers have no links that can be cut")?;
        change(&links.network, links.first + server)
    }
}

/// The loss of data.
impl Servers {
    fn copy_data(&mut self, server: usize) -> anyhow::Result<()> {
        let (Some(copies), Some(disk)) = (&mut self.copies, self.disks.get(server)) else { return Ok(()) };
        let to = self.folder.join("copies").join(&self.launches[server].name);
        copies.take(server, &disk.data, to).with_context(|| format!("cannot copy {}", disk.data.display()))
    }

    /// Kills a server, and rolls its data back or deletes it. Only a leader can detect a rollback, so the
    /// data of a server that leads is always deleted.
    fn lose_data(&mut self, server: usize) -> anyhow::Result<()> {
        let is_redundant = self.disks.len() > 2 && self.disks().all(|(disk, host)| disk.is_complete(host));
        let follows = self.status(server).is_some_and(|status| !status.contains("standing=leader"));
        self.kill(server);
        self.is_rolled_back = false;
        if is_redundant {
            let data = &self.disks[server].data;
            wipe(data)?;
            if let Some(copies) = self.copies.as_mut().filter(|_| follows) {
                let restored = copies.restore(server, data);
                self.is_rolled_back =
                    restored.with_context(|| format!("cannot restore {}", data.display()))?;
            }
        }
        Ok(())
    }

    /// Delays the next fault until a server that was rolled back has heard from its leaders.
    fn await_leader(&self, server: usize) {
        let has_leaders = |status: String| {
            let logs = status.split("standing=").skip(1);
            let is_led =
                |log: &str| log.starts_with("standby") || log.split(' ').nth(2) != Some("leader=none");
            status.contains("standing=") && logs.into_iter().all(is_led)
        };
        for _ in 0..50 {
            std::thread::sleep(Duration::from_millis(100));
            if self.status(server).is_some_and(has_leaders) {
                return;
            }
        }
    }

    fn status(&self, server: usize) -> Option<String> {
        self.disks().nth(server).and_then(|(disk, host)| disk.status(host).ok())
    }
}

impl Injector for Servers {
    type Fault = Fault;

    fn inject(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(servers) => {
                for server in servers {
                    self.kill(*server);
                }
                servers.iter().try_for_each(|server| self.copy_data(*server))?;
            }
            Fault::Freeze(server) => self.signal(*server, Signal::STOP)?,
            Fault::Cut(server) => self.change_link(*server, Network::cut)?,
            Fault::Wipe(server) => self.lose_data(*server)?,
        }
        Ok(())
    }

    fn repair(&mut self, fault: &Fault) -> anyhow::Result<()> {
        match fault {
            Fault::Kill(servers) => servers.iter().try_for_each(|server| self.start(*server)),
            Fault::Freeze(server) => self.signal(*server, Signal::CONT),
            Fault::Cut(server) => self.change_link(*server, Network::connect),
            Fault::Wipe(server) => {
                self.start(*server)?;
                if self.is_rolled_back {
                    self.await_leader(*server);
                }
                Ok(())
            }
        }
    }

    fn check_processes(&self) -> anyhow::Result<()> {
        self.check()
    }
}

impl Disk {
    /// Returns the server's status, a line of JSON. If the server has its own network namespace, `host` is
    /// its number in the `Network`. A failed connection is then retried from inside that namespace, because
    /// the control port might listen only on loopback.
    pub(super) fn status(&self, host: Option<usize>) -> anyhow::Result<String> {
        let connect = |to| anyhow::Ok(TcpStream::connect_timeout(&to, STATUS_TIMEOUT)?);
        let stream = connect(self.control).or_else(|error| {
            let host = host.ok_or(error)?;
            let loopback = SocketAddr::from(([127, 0, 0, 1], self.control.port()));
            let inside = || Network::enter_host(host).and_then(|()| connect(loopback));
            std::thread::scope(|scope| scope.spawn(inside).join().expect("connecting does not panic"))
        })?;
        stream.set_read_timeout(Some(STATUS_TIMEOUT))?;
        (&stream).write_all(format!("auth {}\nstatus\n", control_token()).as_bytes())?;
        let mut lines = BufReader::new(stream).lines();
        lines.next().transpose()?;
        let status = lines.next();
        Ok(status.context("the server closed the connection")??)
    }

    /// Whether the server is a leader, follower or standby in each of its replicated logs. If so, it has
    /// every record that it ever acknowledged.
    fn is_complete(&self, host: Option<usize>) -> bool {
        self.status(host).is_ok_and(|status| {
            let is_sound =
                |rest: &str| ["leader ", "follower ", "standby "].iter().any(|role| rest.starts_with(role));
            status.contains("standing=") && status.split("standing=").skip(1).all(is_sound)
        })
    }
}

/// Deletes a data folder if it exists. A folder that is a mount point is only emptied.
pub(super) fn wipe(folder: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ResourceBusy) => {
            Err(error).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// Starts a process that exits when this one does. The new process's standard error is appended to its log
/// file.
pub fn launch(command: &mut Command, name: &str, folder: &Path) -> anyhow::Result<Group> {
    let path = log_path(folder, name);
    let log = File::options().create(true).append(true).open(&path);
    let log = log.with_context(|| format!("cannot write {}", path.display()))?;
    command.env(CONTROL_TOKEN_VARIABLE, control_token());
    Group::start(command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log))
}

/// Fails if a process has exited unexpectedly.
pub fn check(group: Option<&Group>, name: &str, folder: &Path) -> anyhow::Result<()> {
    match group.and_then(Group::leader_end) {
        None => Ok(()),
        Some(end) => bail!("the server {name} {end} unexpectedly; see {}", log_path(folder, name).display()),
    }
}

/// The path of the current executable.
pub fn own_program() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("cannot find the path of this executable")
}

fn log_path(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.log"))
}

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
