//! Fault injection into real servers: they are killed, frozen and disconnected while clients use their service.
//! Each system has its own clients and checks.
//!
//! Processes, disks, sockets, signals and the links between network namespaces are real. A run can therefore not be repeated exactly: the schedule of
//! [`faults`] comes from a seed, but its effects depend on timing. These runs find bugs in the parts that the simulated world replaces, mainly files and
//! sockets.

#![expect(clippy::disallowed_methods, reason = "real processes need real time")]

pub mod engine;
pub mod faults;
mod injector;
pub mod members;
pub mod network;
pub mod servers;
pub mod workers;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use ovid_server::config::CONTROL_PORT_ABOVE;

use self::faults::FaultKind;

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of servers, for a chat in each cluster.
    pub servers: usize,
    pub clients: usize,
    /// How long faults are injected.
    pub duration: Duration,
    /// The seed of the faults and of the clients' commands.
    pub seed: u64,
    /// The kinds of faults to inject.
    pub kinds: Vec<FaultKind>,
    /// The maximum number of operations per client and second, for a chat the average.
    pub rate: u32,
    /// The folder for configuration, logs and data.
    pub folder: PathBuf,
    /// The link port of the first server.
    pub base_port: u16,
}

/// A callback for the progress of a run: the time since its start, and what happens.
pub type Progress<'a> = dyn Fn(Duration, &str) + Sync + 'a;

/// The control port of a box.
pub fn control_of(on: SocketAddr) -> SocketAddr {
    SocketAddr::new(on.ip(), on.port() + CONTROL_PORT_ABOVE)
}

/// Fails unless `count` ports from `base_port` on, and their control ports, are valid port numbers.
pub fn check_port_range(base_port: u16, count: usize) -> anyhow::Result<()> {
    let base_port_max = u16::MAX - CONTROL_PORT_ABOVE - u16::try_from(count)?;
    ensure!(
        (1..=base_port_max).contains(&base_port),
        "--base-port {base_port}: expected 1 to {base_port_max}, since {count} ports from there on are taken, and others {CONTROL_PORT_ABOVE} above"
    );
    Ok(())
}

/// Creates the folder of a run, unless it exists.
pub fn create_folder(folder: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(folder).with_context(|| format!("cannot make the folder {}", folder.display()))
}

/// Whether `folder` contains files. The servers would continue with the data of an earlier run.
pub fn is_used(folder: &Path) -> bool {
    std::fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())
}
