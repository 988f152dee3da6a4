//! A thread's niceness, scheduling policy, affinity and I/O priority.
//!
//! They are checked, kept and inherited as on Linux with its default limits, but the seed alone decides the
//! schedule.

use libc::{SCHED_BATCH, SCHED_FIFO, SCHED_IDLE, SCHED_OTHER, SCHED_RESET_ON_FORK, SCHED_RR, c_int};

use crate::CPUS;
use crate::host::tracee::Errno;

#[derive(Clone, Copy)]
pub(crate) struct Priorities {
    pub(crate) nice: c_int,
    pub(crate) policy: c_int,
    pub(crate) resets_on_fork: bool,
    /// From 1 to 99 under a real-time policy, and otherwise 0.
    pub(crate) real_time: c_int,
    /// A bit for each permitted CPU.
    pub(crate) cpus: u8,
    pub(crate) io: u16,
}

impl Priorities {
    pub(crate) const DEFAULT: Self = Self {
        nice: 0,
        policy: SCHED_OTHER,
        resets_on_fork: false,
        real_time: 0,
        cpus: (1 << CPUS) - 1,
        io: 0,
    };

    pub(crate) fn of_child(self) -> Self {
        match (self.resets_on_fork, self.real_time) {
            (false, _) => self,
            (true, 0) => Self { nice: self.nice.max(0), resets_on_fork: false, ..self },
            (true, _) => Self { cpus: self.cpus, io: self.io, ..Self::DEFAULT },
        }
    }

    pub(crate) fn with_nice(self, nice: c_int, is_privileged: bool) -> Result<Self, Errno> {
        let nice = nice.clamp(-20, 19);
        if nice < self.nice && !is_privileged { Err(Errno(libc::EACCES)) } else { Ok(Self { nice, ..self }) }
    }

    /// The policy together with `SCHED_RESET_ON_FORK`.
    pub(crate) fn scheduler(self) -> c_int {
        if self.resets_on_fork { self.policy | SCHED_RESET_ON_FORK } else { self.policy }
    }

    pub(crate) fn with_scheduler(
        self,
        scheduler: c_int,
        real_time: c_int,
        is_privileged: bool,
    ) -> Result<Self, Errno> {
        let policy = scheduler & !SCHED_RESET_ON_FORK;
        let resets_on_fork = policy != scheduler;
        let is_raised = match (policy, real_time) {
            (SCHED_IDLE, 0) => false,
            (SCHED_OTHER | SCHED_BATCH, 0) => self.policy == SCHED_IDLE,
            (SCHED_FIFO | SCHED_RR, 1..=99) => policy != self.policy || real_time > self.real_time,
            _ => return Err(Errno::INVAL),
        };
        if !is_privileged && (is_raised || self.resets_on_fork && !resets_on_fork) {
            return Err(Errno::PERM);
        }
        Ok(Self { policy, resets_on_fork, real_time, ..self })
    }

    pub(crate) fn with_cpus(self, mask: &[u8]) -> Result<Self, Errno> {
        match mask[0] & Self::DEFAULT.cpus {
            0 => Err(Errno::INVAL),
            cpus => Ok(Self { cpus, ..self }),
        }
    }

    pub(crate) fn with_io(self, io: u16, is_privileged: bool) -> Result<Self, Errno> {
        // The classes are none, real time, best effort and idle.
        match (io >> 13, io & 7) {
            (1, _) if !is_privileged => Err(Errno::PERM),
            (0, 0) | (1..=3, _) => Ok(Self { io, ..self }),
            _ => Err(Errno::INVAL),
        }
    }

    /// The CPU on which the thread appears to run.
    pub(crate) fn cpu(self) -> u32 {
        self.cpus.trailing_zeros()
    }

    /// The permitted CPUs in the form `0-1,3`.
    pub(crate) fn cpu_list(self) -> String {
        let cpus: Vec<_> = (0..CPUS).filter(|cpu| self.cpus >> cpu & 1 == 1).collect();
        let ranges = cpus.chunk_by(|one, next| one + 1 == *next).map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            _ => range[0].to_string(),
        });
        ranges.collect::<Vec<_>>().join(",")
    }
}
