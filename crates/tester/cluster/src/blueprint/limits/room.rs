//! The machine's memory and free disk space, which the default limits follow.

use std::fs;
use std::path::Path;

/// In bytes. A size that cannot be read is 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    pub memory: u64,
    pub disk: u64,
}

impl Room {
    /// `store` is the folder for the hosts' files, which need not exist yet.
    pub fn of_machine(store: &Path) -> Self {
        let store = std::path::absolute(store).unwrap_or_default();
        let disk = store.ancestors().find_map(|folder| rustix::fs::statvfs(folder).ok());
        Self {
            memory: memory_bytes().unwrap_or(0),
            disk: disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize)),
        }
    }
}

fn memory_bytes() -> Option<u64> {
    let info = fs::read_to_string("/proc/meminfo").ok()?;
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total = total.trim_end_matches("kB").trim().parse::<u64>().ok()? << 10;
    let limit = |path: &&str| fs::read_to_string(path).ok()?.trim().parse::<u64>().ok();
    Some(CONTAINER_LIMITS.iter().filter_map(limit).fold(total, u64::min))
}

/// Where a container sees its own limit, with each version of control groups.
const CONTAINER_LIMITS: [&str; 2] =
    ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes"];
