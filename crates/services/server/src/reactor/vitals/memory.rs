//! Finds how much memory a box may use, in bytes. `None` is unlimited or unknown.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::process::{Resource, getrlimit};

/// What the boxes of this machine or container share. It is read once, because it rarely changes.
pub(super) fn of_machine() -> Option<u64> {
    static BYTES: LazyLock<Option<u64>> = LazyLock::new(|| {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let of_group = group_limit(Path::new("/sys/fs/cgroup"), &groups);
        size_in("/proc/meminfo", "MemTotal:").into_iter().chain(of_group).min()
    });
    *BYTES
}

/// What `ulimit` leaves for this process's data.
pub(super) fn of_process() -> Option<u64> {
    let addresses = getrlimit(Resource::As).current.map(|bytes| bytes.saturating_sub(reserved_addresses()));
    addresses.into_iter().chain(getrlimit(Resource::Data).current).min()
}

/// The most address space that has held no data so far: the program, and what the allocator reserves for
/// each thread. That is hundreds of megabytes, and grows as threads start.
fn reserved_addresses() -> u64 {
    static MOST: AtomicU64 = AtomicU64::new(0);
    let [all, data] = ["VmSize:", "VmData:"].map(|field| size_in("/proc/self/status", field).unwrap_or(0));
    let now = all.saturating_sub(data);
    MOST.fetch_max(now, Ordering::Relaxed).max(now)
}

fn size_in(file: &str, field: &str) -> Option<u64> {
    let info = fs::read_to_string(file).ok()?;
    let kib = info.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB"))?;
    kib.trim().parse::<u64>().ok()?.checked_mul(1024)
}

/// The lowest limit of the process's control group and its ancestors, in either version of the hierarchy.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = if controllers.is_empty() { "memory.max" } else { "memory.limit_in_bytes" };
        let read = |group| fs::read_to_string(root.join(controllers).join(group).join(file)).ok();
        Path::new(group).ancestors().filter_map(|group| read(group)?.trim().parse().ok()).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_enclosing_groups_counts() {
        let root = tempfile::tempdir().expect("a folder");
        for (file, text) in [
            ("a/memory.max", "500\n"),
            ("a/b/memory.max", "max\n"),
            ("a/b/c/memory.max", "900\n"),
            ("memory/memory.limit_in_bytes", "700\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            fs::write(path, text).expect("written");
        }
        let groups = ["0::/a/b/c\n", "5:cpu:/a\n4:memory:/docker/1f\n0::/\n", "0::/other\n"];
        assert_eq!(groups.map(|groups| group_limit(root.path(), groups)), [Some(500), Some(700), None]);
    }
}
