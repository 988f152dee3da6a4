//! A private network namespace for a benchmark. Inside it, each member of the measured cluster has its own
//! address, and all traffic can be counted.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context;

use super::require;

/// Re-executes this program in a new network namespace, unless it is already in one.
pub(crate) fn enter_namespace() -> anyhow::Result<()> {
    if std::env::var_os(INSIDE).is_none() {
        let mut command = Command::new("unshare");
        command.arg("--net");
        if !rustix::process::geteuid().is_root() {
            command.args(["--user", "--map-root-user"]);
        }
        command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(INSIDE, "1");
        return Err(command.exec()).context("cannot run unshare (util-linux) to create a network namespace");
    }
    let status =
        Command::new("ip").args(["link", "set", "lo", "up"]).status().context("cannot run ip (iproute2)")?;
    require(status.success(), "cannot bring up the namespace's loopback interface")
}

pub fn ip_of(member: usize) -> String {
    format!("127.0.0.{}", member + 2)
}

/// The bytes sent on this namespace's loopback interface, including IP headers.
pub fn bytes_sent() -> anyhow::Result<u64> {
    let interfaces = fs::read_to_string("/proc/net/dev")?;
    let line = interfaces
        .lines()
        .find_map(|line| line.trim().strip_prefix("lo:"))
        .context("/proc/net/dev does not list lo")?;
    Ok(line.split_whitespace().nth(8).context("/proc/net/dev has an unexpected format")?.parse()?)
}

/// The environment variable that marks a process as running inside the namespace.
const INSIDE: &str = "OVID_BENCH_GOSSIP_INSIDE";
