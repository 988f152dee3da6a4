//! Jepsen-style fault injection: real servers are killed, frozen and partitioned while clients use their
//! service. Each service under test provides its own clients and checkers.
//!
//! Processes, disks, sockets, signals and the links between network namespaces are all real, so a run is not
//! exactly reproducible: the schedule of [`faults`] comes from a seed, but its effects depend on timing.
//! These runs find bugs in the parts that the simulator replaces, mainly files and sockets.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub mod engine;
pub mod faults;
mod full_disks;
mod injector;
pub mod members;
pub mod network;
mod rollback;
pub mod servers;
pub mod status_watch;
pub mod workers;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use ovid_grid::grid::random_seed;
use ovid_server::config::CONTROL_PORT_ABOVE;

use self::faults::FaultKind;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of servers. For the chat service, this is the number in each cluster.
    pub servers: usize,
    pub clients: usize,
    /// How long faults are injected.
    pub duration: Duration,
    /// The seed for the faults and for the clients' commands.
    pub seed: u64,
    /// The kinds of faults to inject.
    pub kinds: Vec<FaultKind>,
    /// The maximum number of operations per second for each client. For the chat service, this is each
    /// client's average rate instead.
    pub rate: u32,
    /// The folder for configuration, logs and data.
    pub folder: PathBuf,
    /// The port on which the first server listens for other servers.
    pub base_port: u16,
}

/// A progress callback, which receives the time since the start of the run and a description of the current
/// event.
pub type Progress<'a> = dyn Fn(Duration, &str) + Sync + 'a;

/// The address of the control port of the box whose own address is `on`.
pub fn control_of(on: SocketAddr) -> SocketAddr {
    SocketAddr::new(on.ip(), on.port() + CONTROL_PORT_ABOVE)
}

/// The token of the servers' control ports, which are outside loopback if the servers have namespaces.
pub(crate) fn control_token() -> &'static str {
    static TOKEN: LazyLock<String> =
        LazyLock::new(|| format!("{:016x}{:016x}", random_seed(), random_seed()));
    &TOKEN
}

/// Fails unless the `count` ports starting at `base_port`, and their control ports, are valid port numbers.
pub fn check_port_range(base_port: u16, count: usize) -> anyhow::Result<()> {
    let base_port_max = u16::MAX - CONTROL_PORT_ABOVE - u16::try_from(count)?;
    ensure!(
        (1..=base_port_max).contains(&base_port),
        "--base-port {base_port}: expected 1 to {base_port_max}, since the run uses {count} consecutive \
         ports, each with a control port that is {CONTROL_PORT_ABOVE} higher"
    );
    Ok(())
}

/// Creates the folder of a run, unless it exists.
pub fn create_folder(folder: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(folder).with_context(|| format!("cannot create the folder {}", folder.display()))
}

/// Whether `folder` contains files, in which case the servers would start with an earlier run's data.
pub(crate) fn is_used(folder: &Path) -> bool {
    std::fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())
}
