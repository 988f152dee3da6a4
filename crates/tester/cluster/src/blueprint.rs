//! What a cluster consists of, as plain data with all placeholders filled in.

mod binds;
mod fault_kinds;
mod folders;
mod inheritance;
mod layout;
mod limits;
mod node_files;
mod sharing;
pub(crate) mod temporary;

use std::fs;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::AtomicU32;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_checkers::sanitizers::Policy;
use ovid_images::compose::{Project, Service};
use ovid_images::container::Container;
use ovid_images::image::Images;
use ovid_shell::{Command, quoted};

pub(crate) use self::binds::Binds;
pub use self::fault_kinds::{Custom, Kind};
pub use self::folders::{Folders, Omissions, ServerFolder};
pub use self::inheritance::Inheritance;
pub use self::layout::Layout;
pub use self::limits::{Limit, Limits, Room};
pub use self::node_files::NodeFiles;

#[derive(Debug)]
pub struct Blueprint {
    /// In the order of their ids, from 1.
    pub servers: Vec<Server>,
    pub layout: Layout,
    pub images: Images,
    pub compose: Option<Project>,
    pub containers: Containers,
    pub test_hosts: TestHosts,
    /// Whether the published ports must answer after the faults as they did before.
    pub probes_ports: bool,
    /// Whether a container that starts again has its former addresses, if those are free.
    pub keeps_addresses: bool,
    /// How long the servers may take to get ready, and to serve requests again after the faults.
    pub progress_timeout: Duration,
    pub longest_fault: Duration,
    /// The most servers that one fault hits.
    pub victims_max: usize,
    /// Whether the user has written a file. Otherwise no message may name one of its keys or lines.
    pub has_file: bool,
    pub limits: Limits,
    /// The Unix sockets of the machine that the hosts can reach.
    pub machine_sockets: Vec<PathBuf>,
    pub node_files: NodeFiles,
    pub sanitizers: Policy,
    /// Set by [`Self::attach`].
    pub attached: Option<Attached>,
    /// See [`Self::uses_controls`].
    pub mentions_control: OnceLock<bool>,
}

/// The machine's files that a cluster has.
#[derive(Debug)]
pub struct Attached {
    folders: Folders,
    binds: Binds,
}

#[derive(Debug)]
pub struct Server {
    pub id: u32,
    pub container: Option<Arc<Container>>,
    pub service: Option<Arc<Service>>,
    pub files: SortedMap<String, String>,
    pub setup: Option<Command>,
    pub run: Vec<Command>,
    pub ready: Option<Command>,
    pub client: Option<Command>,
    pub faults: Vec<Kind>,
    /// All custom faults of the file.
    pub custom: Vec<Custom>,
    /// Whether it may exit at any time.
    pub restarts: bool,
    pub ready_timeout: Duration,
    /// The time between SIGTERM and SIGKILL.
    pub stop_timeout: Duration,
}

#[derive(Debug, Default)]
pub struct Containers {
    /// The servers that stay down until the test gives them a container.
    pub spares: Range<u32>,
    /// What runs in place of an image, by the image's name with its tag.
    pub commands: SortedMap<String, Command>,
    pub line: usize,
    /// Whether the runs must show how many of the spares get faults.
    pub lacks_count: bool,
    /// The highest spare that any run has given to a container other than a reaper, or 0.
    pub last_used: AtomicU32,
}

impl Containers {
    /// The most spares that a system file may ask for.
    pub const COUNT_MAX: u32 = 64;
}

/// What the cluster must know about the commands that run beside the servers.
#[derive(Debug, Default)]
pub struct TestHosts {
    /// The number of hosts from [`CHECKER`](crate::hosts::CHECKER) on.
    pub count: usize,
    pub commands: Vec<Command>,
    /// The folder of the commands, in the user's folder.
    pub folder: Option<PathBuf>,
    /// The server inside which all commands run, and the name of a folder that it needs in its /tmp.
    pub service: Option<u32>,
    pub volume: Option<&'static str>,
}

impl Blueprint {
    /// Gives the hosts their folders, and checks the binds of the servers. Call this before the first run.
    pub fn attach(&mut self, folders: Folders) -> anyhow::Result<()> {
        assert!(self.attached.is_none(), "a blueprint gets its folders once");
        let binds = Binds::new(self, &folders)?;
        self.attached = Some(Attached { folders, binds });
        Ok(())
    }

    pub fn folders(&self) -> &Folders {
        &self.attached.as_ref().expect("the folders come before the first run").folders
    }

    pub(crate) fn binds(&self) -> &Binds {
        &self.attached.as_ref().expect("the folders come before the first run").binds
    }

    pub fn name(&self, host: u32) -> String {
        self.layout.name(host)
    }

    pub fn server(&self, id: u32) -> &Server {
        &self.servers[id as usize - 1]
    }

    pub fn address(&self, host: u32) -> Ipv4Addr {
        self.layout.address(host)
    }

    pub fn fault_name(&self, kind: Kind) -> String {
        kind.name(self.custom_faults())
    }

    pub fn custom_faults(&self) -> &[Custom] {
        self.servers.first().map_or(&[], |server| &server.custom)
    }

    /// The ids of the servers' images.
    pub fn image_ids(&self) -> Vec<&str> {
        self.servers.iter().flat_map(|it| &it.container).map(|it| it.image.digests.id.as_str()).collect()
    }

    /// Whether the test's hosts have the stand-in for `docker`.
    pub(crate) fn has_docker(&self) -> bool {
        self.compose.is_some() || !self.containers.spares.is_empty()
    }

    /// Each sidecar, with the server whose network namespace it has.
    pub(crate) fn sidecars(&self) -> Vec<(u32, u32)> {
        let services = || self.servers.iter().filter_map(|it| Some((it.id, it.service.as_ref()?)));
        let owner = |name: &String| services().find(|(_, it)| it.container_name == *name).map(|it| it.0);
        services().filter_map(|(id, it)| Some((id, owner(it.network_owner.as_ref()?)?))).collect()
    }

    pub(crate) fn is_spare(&self, host: u32) -> bool {
        self.containers.spares.contains(&host)
    }

    pub(crate) fn has_clients(&self) -> bool {
        self.servers.iter().any(|server| server.client.is_some())
    }

    /// All commands, except those that an image supplies.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        let own = self.servers.iter().flat_map(|it| {
            let optional = [&it.setup, &it.ready, &it.client].into_iter().flatten();
            it.run
                .iter()
                .filter(|_| it.container.is_none())
                .chain(optional)
                .chain(it.custom.iter().flat_map(Custom::commands))
        });
        own.chain(&self.test_hosts.commands).chain(self.containers.commands.values())
    }

    /// All commands, files and variables.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        let files = self.servers.iter().flat_map(|server| server.files.values());
        self.commands()
            .flat_map(|command| command.env.values().chain([&command.text]))
            .chain(files)
            .map(String::as_str)
    }

    /// Whether the description, or a small file in the user's folder, has the name [`CONTROL_PROGRAM`]. A
    /// wrong guess costs only time: see [`crate::Observations::lacks_tracking`].
    pub(crate) fn uses_controls(&self) -> bool {
        *self.mentions_control.get_or_init(|| {
            let files = self.folders().image.first_files();
            let small = files.iter().filter(|it| it.metadata().is_ok_and(|it| it.len() <= SOURCE_BYTES_MAX));
            let is_named =
                |bytes: Vec<u8>| memchr::memmem::find(&bytes, CONTROL_PROGRAM.as_bytes()).is_some();
            small.flat_map(fs::read).any(is_named)
        })
    }
}

impl Server {
    /// Its faults that crash it without destroying synced data.
    pub fn crashes(&self) -> impl Iterator<Item = Kind> {
        self.faults.iter().copied().filter(|kind| matches!(kind, Kind::Kill | Kind::PowerLoss))
    }

    /// Whether the run must keep track of what the server has not synced.
    pub(crate) fn can_lose_writes(&self) -> bool {
        self.faults.iter().any(|kind| matches!(kind, Kind::PowerLoss | Kind::SyncError))
    }
}

impl TestHosts {
    /// Whether some of the commands run inside this server.
    pub fn runs_in(&self, id: u32) -> bool {
        self.commands.iter().any(|command| command.service == Some(id))
    }
}

/// What messages show as the command of a container.
pub fn main_command(container: &Container, line: usize) -> Command {
    let words: Vec<_> = container.arguments.iter().map(|word| quoted(word)).collect();
    Command { text: words.join(" "), line, env: SortedMap::new(), service: None }
}

/// The command by which a test uses the cluster's controls.
pub const CONTROL_PROGRAM: &str = "ovid-control";
/// The key that sets [`Blueprint::machine_sockets`] in a system file.
pub const MACHINE_SOCKETS: &str = "machine-sockets";
const SOURCE_BYTES_MAX: u64 = 1 << 20;
