//! The files of /proc that describe the whole host, and the sizes of a process's memory.
//!
//! Times follow the virtual clock, and sizes follow an [estimate](crate::linux::kernel::memory_use). The host
//! has been idle between its boot and virtual time 0, apart from a short start.

use std::fmt::Write as _;
use std::ops::Range;

use super::Syscall;
use crate::CPUS;
use crate::files::attributes::DISK_DEVICE;
use crate::files::watches;
use crate::host::tracee::Tracee;
use crate::linux::kernel::usage::JIFFY_NS;
use crate::linux::kernel::{aio, memory_use};
use crate::shared::clock::{BOOT_NS, SECOND_NS};

/// The host's memory.
pub(super) struct Memory {
    pub(super) free_bytes: u64,
    anonymous_bytes: u64,
}

impl Syscall<'_> {
    /// `parts` are the components of a path below /proc.
    pub(super) fn host_figures(&self, parts: &[&str]) -> Option<String> {
        Some(match parts {
            ["stat"] => self.cpu_statistics(),
            ["meminfo"] => self.memory().describe(),
            ["uptime"] => {
                let seconds = |jiffies: u64| format!("{}.{:02}", jiffies / 100, jiffies % 100);
                let idle = self.cpu_jiffies().map(|[_, _, idle]| idle).sum();
                format!("{} {}\n", seconds(self.uptime_ns() / JIFFY_NS), seconds(idle))
            }
            ["loadavg"] => format!("0.00 0.00 0.00 1/{} {}\n", self.thread_count(), self.kernel.ids.latest()),
            ["diskstats"] => format!("{:4} {:7} vda{}\n", DISK_DEVICE.0, DISK_DEVICE.1, " 0".repeat(17)),
            ["sys", "fs", "aio-max-nr"] => format!("{}\n", aio::EVENTS_MAX),
            ["sys", "fs", "inotify", "max_queued_events"] => format!("{}\n", watches::EVENTS_MAX),
            ["sys", "fs", "inotify", "max_user_instances"] => format!("{}\n", watches::INSTANCES_MAX),
            ["sys", "fs", "inotify", "max_user_watches"] => format!("{}\n", watches::WATCHES_MAX),
            _ => return None,
        })
    }

    pub(super) fn uptime_ns(&self) -> u64 {
        BOOT_NS + self.kernel.shared.clock.now()
    }

    /// With init.
    pub(super) fn thread_count(&self) -> u64 {
        self.kernel.tasks.len() as u64 + u64::from(self.kernel.processes.get(1).is_none())
    }

    pub(super) fn memory(&self) -> Memory {
        let anonymous_bytes = self.kernel.anonymous_bytes();
        let free_bytes = MEMORY_BYTES - SLAB_BYTES - BUFFER_BYTES - CACHED_BYTES - anonymous_bytes;
        Memory { free_bytes, anonymous_bytes }
    }

    /// The text of `smaps`, or of `smaps_rollup`. `map` is that of `maps`.
    pub(super) fn mapping_sizes(process: Tracee, map: &str, is_summed: bool) -> String {
        let resident = memory_use::resident_ranges(process);
        let mut mappings = Vec::new();
        for (line, range) in map.lines().filter_map(|it| Some((it, crate::maps::parse_range(it.as_bytes())?)))
        {
            let first = resident.partition_point(|it| it.end <= range.start);
            let overlapping = resident[first..].iter().take_while(|it| it.start < range.end);
            let bytes: u64 = overlapping.map(|it| it.end.min(range.end) - it.start.max(range.start)).sum();
            let is_writable = line.split(' ').nth(1).is_some_and(|access| access.contains('w'));
            mappings.push((line, range, if is_writable { [0, bytes] } else { [bytes, 0] }));
        }
        if is_summed {
            let sums = [0, 1].map(|kind| mappings.iter().map(|it| it.2[kind]).sum());
            let [start, end] = [mappings.first().map(|it| it.1.start), mappings.last().map(|it| it.1.end)];
            let head = format!("{:08x}-{:08x} ---p 00000000 00:00 0", start.unwrap_or(0), end.unwrap_or(0));
            return format!("{head:<72} [rollup]\n{}", resident_sizes(sums));
        }
        let paragraph = |(line, Range { start, end }, sizes): (&str, Range<u64>, [u64; 2])| {
            format!("{line}\n{}{}", size_lines(&[("Size", end - start)]), resident_sizes(sizes))
        };
        mappings.into_iter().map(paragraph).collect()
    }

    /// Each CPU's time in programs, in the kernel, and without work. The first CPU runs all threads.
    fn cpu_jiffies(&self) -> impl Iterator<Item = [u64; 3]> {
        let (total, busy) = (self.uptime_ns() / JIFFY_NS, self.kernel.shared.clock.cpu_time());
        let waited = (self.uptime_ns() - busy) / JIFFY_NS;
        (0..CPUS).map(move |cpu| {
            let (user, idle) = if cpu == 0 { (busy / JIFFY_NS, waited) } else { (0, total) };
            [START_JIFFIES + user, START_JIFFIES, idle - 2 * START_JIFFIES]
        })
    }

    fn cpu_statistics(&self) -> String {
        let line = |name: String, [user, system, idle]: [u64; 3]| {
            format!("{name} {user} 0 {system} {idle} 0 0 0 0 0 0\n")
        };
        let sums = [0, 1, 2].map(|kind| self.cpu_jiffies().map(|it| it[kind]).sum());
        let mut text = line("cpu ".to_owned(), sums);
        text.extend(self.cpu_jiffies().enumerate().map(|(cpu, times)| line(format!("cpu{cpu}"), times)));
        // Each tick of each CPU counts as an interrupt, a switch and a timer's work.
        let ticks = self.uptime_ns() / JIFFY_NS * CPUS;
        let booted = self.kernel.program.epoch_ns.saturating_sub(BOOT_NS) / SECOND_NS;
        let _ = write!(
            text,
            "intr {ticks}\nctxt {ticks}\nbtime {booted}\nprocesses {}\nprocs_running 1\nprocs_blocked 0\n\
             softirq {ticks} 0 {ticks} 0 0 0 0 0 0 0 0\n",
            self.kernel.ids.latest()
        );
        text
    }
}

impl Memory {
    /// The text of `meminfo`.
    fn describe(&self) -> String {
        let Self { free_bytes, anonymous_bytes } = *self;
        let file_bytes = BUFFER_BYTES + CACHED_BYTES;
        size_lines(&[
            ("MemTotal", MEMORY_BYTES),
            ("MemFree", free_bytes),
            ("MemAvailable", free_bytes + file_bytes + SLAB_BYTES / 2),
            ("Buffers", BUFFER_BYTES),
            ("Cached", CACHED_BYTES),
            ("SwapCached", 0),
            ("Active", anonymous_bytes + file_bytes / 2),
            ("Inactive", file_bytes / 2),
            ("Active(anon)", anonymous_bytes),
            ("Inactive(anon)", 0),
            ("Active(file)", file_bytes / 2),
            ("Inactive(file)", file_bytes / 2),
            ("SwapTotal", 0),
            ("SwapFree", 0),
            ("Dirty", 0),
            ("Writeback", 0),
            ("AnonPages", anonymous_bytes),
            ("Mapped", CACHED_BYTES / 4),
            ("Shmem", CACHED_BYTES / 16),
            ("Slab", SLAB_BYTES),
            ("SReclaimable", SLAB_BYTES / 2),
            ("SUnreclaim", SLAB_BYTES / 2),
            ("CommitLimit", MEMORY_BYTES / 2),
            ("Committed_AS", anonymous_bytes),
        ])
    }
}

fn resident_sizes([clean, dirty]: [u64; 2]) -> String {
    size_lines(&[
        ("Rss", clean + dirty),
        ("Pss", clean + dirty),
        ("Shared_Clean", 0),
        ("Shared_Dirty", 0),
        ("Private_Clean", clean),
        ("Private_Dirty", dirty),
        ("Referenced", clean + dirty),
        ("Anonymous", dirty),
        ("Swap", 0),
    ])
}

fn size_lines(sizes: &[(&str, u64)]) -> String {
    sizes.iter().fold(String::new(), |mut text, (name, bytes)| {
        let _ = writeln!(text, "{:<15} {:8} kB", format!("{name}:"), bytes >> 10);
        text
    })
}

pub(super) const MEMORY_BYTES: u64 = 4 << 30;
pub(super) const BUFFER_BYTES: u64 = 16 << 20;
const CACHED_BYTES: u64 = 128 << 20;
const SLAB_BYTES: u64 = 32 << 20;
/// What the boot has cost each CPU, once in programs and once in the kernel.
const START_JIFFIES: u64 = 100;
