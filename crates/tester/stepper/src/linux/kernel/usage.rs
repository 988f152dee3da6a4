//! What a process has used, for `getrusage`, `times` and /proc. Nothing is measured until a program asks.

use std::cell::Cell;

use super::Kernel;
use super::memory_use::{self, MemoryUse};
use crate::host::tracee::Tracee;
use crate::shared::clock::{Layout, SECOND_NS};

/// The part of a process that its figures need.
#[derive(Clone, Default)]
pub(crate) struct Account {
    /// In virtual time.
    pub(crate) started_ns: u64,
    /// The children that it has waited for, with their own.
    pub(crate) children: Usage,
    /// Counting these takes stops, so it begins when a program first asks for them.
    pub(crate) transfers: Option<Transfers>,
    /// The largest resident size that has been looked at.
    peak_bytes: Cell<u64>,
    /// The latest estimate, with the kernel's totals of that moment. A JVM asks for the free memory before
    /// each compilation, and has many mappings.
    latest: Cell<Option<([u64; 2], MemoryUse)>>,
}

/// The calls on regular files.
#[derive(Clone, Default)]
pub(crate) struct Transfers {
    pub(crate) reads: u64,
    pub(crate) read_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) cpu_ns: u64,
    pub(crate) peak_bytes: u64,
    /// The sleeps and the waits on a futex, which stand for the voluntary context switches.
    pub(crate) waits: u64,
}

impl Account {
    /// Call this when the process has executed another program.
    pub(super) fn forget_memory(&self) {
        self.peak_bytes.take();
        self.latest.take();
    }

    /// Also notes a new peak.
    pub(crate) fn measure_memory(&self, process: Tracee) -> MemoryUse {
        let memory = self.memory(process);
        self.peak_bytes.update(|peak| peak.max(memory.resident_bytes()));
        memory
    }

    fn memory(&self, process: Tracee) -> MemoryUse {
        let sizes = process.proc_file("statm");
        // The pages of all mappings, and of the writable ones.
        let totals =
            [0, 5].map(|place| sizes.split(' ').nth(place).and_then(|it| it.parse().ok()).unwrap_or(0));
        let known = self.latest.get().filter(|(then, _)| *then == totals);
        let memory = known.map_or_else(|| MemoryUse::of(process), |(_, memory)| memory);
        self.latest.set(Some((totals, memory)));
        memory
    }

    pub(crate) fn peak_bytes(&self) -> u64 {
        self.peak_bytes.get().max(SMALL_PROCESS_BYTES)
    }
}

impl Transfers {
    /// The text of `/proc/<id>/io`.
    pub(crate) fn describe(&self) -> String {
        let Self { reads, read_bytes, writes, written_bytes } = self;
        format!(
            "rchar: {read_bytes}\nwchar: {written_bytes}\nsyscr: {reads}\nsyscw: {writes}\nread_bytes: 0\n\
             write_bytes: {written_bytes}\ncancelled_write_bytes: 0\n"
        )
    }
}

impl Usage {
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            cpu_ns: self.cpu_ns.saturating_add(other.cpu_ns),
            peak_bytes: self.peak_bytes.max(other.peak_bytes),
            waits: self.waits.saturating_add(other.waits),
        }
    }

    /// A `struct rusage`. All CPU time counts as the user's.
    pub(crate) fn words(self) -> [u64; 18] {
        let mut words = [0; 18];
        words[..2].copy_from_slice(&Layout::Timeval.encode(self.cpu_ns));
        words[4] = self.peak_bytes >> 10;
        words[16] = self.waits;
        words
    }
}

impl Kernel {
    /// That of a living process without its children. The peak is the one that was seen last.
    pub(crate) fn usage_of(&self, id: i32) -> Usage {
        let waits = self.slots_of(id).map(|slot| u64::from(self.shared.slot(slot).waits.get()));
        Usage {
            cpu_ns: self.shared.process_cpu_time(id),
            peak_bytes: self.processes[&id].account.peak_bytes(),
            waits: waits.sum(),
        }
    }

    /// Leaves the figures of the thread that has ended in `slot` to another one of its process.
    pub(super) fn bequeath_usage(&self, slot: usize, process: i32) {
        self.shared.settle_cpu_time();
        let ended = self.shared.slot(slot);
        ended.process.set(0);
        if let Some(heir) = self.slots_of(process).next().map(|slot| self.shared.slot(slot)) {
            let cpu_ns = ended.cpu_ns.get().saturating_add(ended.inherited_cpu_ns.get());
            heir.inherited_cpu_ns.update(|own_ns| own_ns.saturating_add(cpu_ns));
            heir.waits.update(|own| own.saturating_add(ended.waits.get()));
        }
    }

    /// What all processes have taken of the host's memory.
    pub(crate) fn anonymous_bytes(&self) -> u64 {
        memory_use::damped(
            self.processes
                .ids()
                .map(|id| &self.processes[&id])
                .map(|it| it.account.memory(it.tracee).anonymous_bytes)
                .sum(),
        )
    }
}

/// The unit of the times in `/proc` and `times`.
pub(crate) const JIFFY_NS: u64 = SECOND_NS / 100;
/// The peak of a process whose memory nobody has looked at.
const SMALL_PROCESS_BYTES: u64 = 256 << 10;
