//! Measures the resources that the servers use, summed over all threads of all processes in their process
//! groups.
//!
//! CPU time is the larger of two readings. `/proc/<pid>/task/*/schedstat` counts nanoseconds, but omits
//! threads that have exited, such as those that commit rows. `/proc/<pid>/stat` includes those threads, but
//! counts clock ticks, which are far too coarse for servers that wake for only microseconds at a time.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// The resources used by a group of processes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// CPU time.
    pub cpu_ns: u64,
    /// The number of voluntary context switches: how often a thread slept and had to be woken.
    pub voluntary_switches: u64,
    /// Resident memory, which consists of `anonymous_kib` and `file_kib`.
    pub resident_kib: u64,
    /// Anonymous memory, which is private to the process.
    pub anonymous_kib: u64,
    /// File-backed memory, mostly the executable, which processes share.
    pub file_kib: u64,
}

impl Usage {
    /// The CPU time between two readings, in nanoseconds, if both are available.
    pub fn cpu_between(before: Option<Self>, after: Option<Self>) -> Option<u64> {
        Some(after?.cpu_ns.saturating_sub(before?.cpu_ns))
    }

    /// Sums the usage of all processes in the given groups.
    pub fn of_groups(groups: &[i32]) -> anyhow::Result<Self> {
        let mut total = Self::default();
        for (_, process) in processes_of(groups)? {
            // Ignore a process that exits while it is being read.
            let _ = total.add_process(&process);
        }
        anyhow::ensure!(total.resident_kib > 0, "no process of the grid is left to be measured");
        Ok(total)
    }

    fn add_process(&mut self, process: &Path) -> std::io::Result<()> {
        let mut threads_ns = 0;
        for task in fs::read_dir(process.join("task"))?.flatten() {
            // A thread may exit while it is being read.
            let read = |name| fs::read_to_string(task.path().join(name)).unwrap_or_default();
            threads_ns += read("schedstat").split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(0);
            self.voluntary_switches += field(&read("status"), "voluntary_ctxt_switches");
        }
        self.cpu_ns += threads_ns.max(cpu_ticks(&fs::read_to_string(process.join("stat"))?) * TICK_NS);
        let status = fs::read_to_string(process.join("status"))?;
        self.resident_kib += field(&status, "VmRSS");
        self.anonymous_kib += field(&status, "RssAnon");
        self.file_kib += field(&status, "RssFile");
        Ok(())
    }
}

/// The memory of one group of processes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Memory {
    /// Resident set size (RSS), in which shared pages count in full.
    pub resident_kib: u64,
    /// Proportional set size (PSS), in which each shared page is divided among the processes that share it.
    /// The sum over all processes is their real footprint.
    pub proportional_kib: u64,
}

impl Memory {
    /// The memory of each of the given groups.
    pub fn of_each_group(groups: &[i32]) -> anyhow::Result<Vec<Self>> {
        let mut all = vec![Self::default(); groups.len()];
        for (index, process) in processes_of(groups)? {
            let rollup = fs::read_to_string(process.join("smaps_rollup")).unwrap_or_default();
            all[index].resident_kib += field(&rollup, "Rss");
            all[index].proportional_kib += field(&rollup, "Pss");
        }
        anyhow::ensure!(
            all.iter().all(|memory| memory.proportional_kib > 0),
            "a server's memory cannot be read"
        );
        Ok(all)
    }
}

/// The peak memory of a group's leader, in KiB.
pub(crate) fn resident_kib_max(group: i32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{group}/status")).ok()?;
    Some(field(&status, "VmHWM")).filter(|&kib| kib > 0)
}

/// Lists the processes of the given groups, each as its group's index and its folder in `/proc`.
fn processes_of(groups: &[i32]) -> anyhow::Result<Vec<(usize, PathBuf)>> {
    let processes =
        fs::read_dir("/proc").context("usage is read from /proc, which this system does not have")?;
    let place = |path: PathBuf| {
        let stat = fs::read_to_string(path.join("stat")).ok()?;
        let group = process_group(&stat)?;
        groups.iter().position(|&wanted| wanted == group).map(|index| (index, path))
    };
    Ok(processes.flatten().filter_map(|process| place(process.path())).collect())
}

/// Whether a process was stopped by a signal; always false without `/proc`.
pub(crate) fn is_stopped(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, fields)| fields.trim_start().starts_with('T'))
}

/// Parses the process group from `/proc/<pid>/stat`. Fields are counted from the last `)`, because the
/// command name that precedes it may contain spaces and parentheses.
fn process_group(stat: &str) -> Option<i32> {
    let (_, fields) = stat.rsplit_once(')')?;
    fields.split_ascii_whitespace().nth(2)?.parse().ok()
}

/// Parses `utime + stime` from `/proc/<pid>/stat`.
fn cpu_ticks(stat: &str) -> u64 {
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_ascii_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}

/// Parses the number from the line `name: number ...` of a status file.
fn field(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    line.and_then(|rest| rest.split_ascii_whitespace().next()?.parse().ok()).unwrap_or(0)
}

/// The unit of times in `/proc/<pid>/stat` (`USER_HZ` is 100).
const TICK_NS: u64 = 10_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_group_is_parsed_whatever_the_command_name() {
        assert_eq!(process_group("42 (a) (b 7) S 1 77 77 0 -1"), Some(77));
        assert_eq!(process_group("gone"), None);
    }

    #[test]
    fn the_cpu_time_includes_threads_that_have_exited() {
        let process = tempfile::tempdir().expect("a folder");
        fs::create_dir_all(process.path().join("task/42")).expect("created");
        fs::create_dir_all(process.path().join("task/43")).expect("a thread whose files are gone");
        let cpu_ns = |living: &str| {
            let stat = "42 (a) (b 7) S 1 77 77 0 -1 4194304 90 0 1 0 3 2 700 800 20 0";
            for (name, text) in [("stat", stat), ("status", ""), ("task/42/schedstat", living)] {
                fs::write(process.path().join(name), text).expect("written");
            }
            let mut usage = Usage::default();
            usage.add_process(process.path()).expect("readable");
            usage.cpu_ns
        };
        assert_eq!([cpu_ns("1000 5 5"), cpu_ns("51234567 5 5")], [50_000_000, 51_234_567]);
    }

    #[test]
    fn a_status_field_is_found_by_its_whole_name() {
        let status = "VmRSS:\t    2048 kB\nvoluntary_ctxt_switches:\t12\nnonvoluntary_ctxt_switches:\t3\n";
        assert_eq!(field(status, "VmRSS"), 2048);
        assert_eq!(field(status, "voluntary_ctxt_switches"), 12);
        assert_eq!(field(status, "nonvoluntary_ctxt_switches"), 3);
        assert_eq!(field(status, "RssAnon"), 0);
    }
}
