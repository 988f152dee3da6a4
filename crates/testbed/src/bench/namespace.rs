//! A private network namespace for a benchmark, in which each member has its own address and all traffic can be counted.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::Context;

use super::require;

/// Continues in a network namespace of its own, unless it is there already.
pub fn enter_namespace() -> anyhow::Result<()> {
    if std::env::var_os(INSIDE).is_none() {
        let mut command = Command::new("unshare");
        command.arg("--net");
        if !rustix::process::geteuid().is_root() {
            command.args(["--user", "--map-root-user"]);
        }
        command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(INSIDE, "1");
        return Err(command.exec()).context("unshare (util-linux) makes a network for the members");
    }
    let status = Command::new("ip").args(["link", "set", "lo", "up"]).status().context("ip (iproute2)")?;
    require(status.success(), "the loopback interface of the namespace cannot be used")
}

pub fn ip_of(member: usize) -> String {
    format!("127.0.0.{}", member + 2)
}

/// The bytes that were sent on the loopback interface of this namespace, with their IP headers.
pub fn bytes_sent() -> anyhow::Result<u64> {
    let interfaces = fs::read_to_string("/proc/net/dev")?;
    let line =
        interfaces.lines().find_map(|line| line.trim().strip_prefix("lo:")).context("there is no lo")?;
    Ok(line.split_whitespace().nth(8).context("/proc/net/dev has other columns")?.parse()?)
}

/// Says that this process is in the namespace.
const INSIDE: &str = "OVID_BENCH_GOSSIP_INSIDE";
