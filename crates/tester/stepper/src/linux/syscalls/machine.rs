//! Random numbers, and the description of the machine: four CPUs and 4 GiB of memory.
//!
//! Only one thread runs at a time all the same. But a runtime that saw one CPU would not even switch to
//! another of its tasks during a short call, which hides races.

use super::figures::{BUFFER_BYTES, MEMORY_BYTES};
use super::{Action, Syscall, required};
use crate::IncidentKind;
use crate::host::tracee::Errno;
use crate::linux::kernel::usage::{JIFFY_NS, Usage};
use crate::shared::clock::{Layout, SECOND_NS};

impl Syscall<'_> {
    pub(super) fn read_random(&mut self, buffer: u64, length: u64, flags: u32) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if ![0, libc::GRND_RANDOM, libc::GRND_INSECURE].contains(&(flags & !libc::GRND_NONBLOCK)) {
            return Err(Errno::INVAL);
        }
        let hash_seed = self.kernel.hash_seed(self.call);
        let action = self.fill_randomly(&[(buffer, length)])?;
        hash_seed.map_or(Ok(()), |bytes| self.call.tracee.write(buffer, &bytes)).map(|()| action)
    }

    /// The kernel checks the range of `mincore`. Which pages are resident depends on the machine, so all are.
    pub(super) fn show_residence(&mut self, length: u64, vector: u64) -> Action {
        self.kernel.shared.charge_file_call();
        if self.kernel.complete(self.call) == Some(0) {
            let _ = self.call.tracee.write(vector, &vec![1; length.div_ceil(crate::files::PAGE) as usize]);
        }
        Action::Resume
    }

    pub(super) fn show_cpu(&self, cpu: u64, node: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let cpu_and_node = [(cpu, self.kernel.task().priorities.cpu()), (node, 0)];
        let mut wanted = cpu_and_node.into_iter().filter(|&(address, _)| address != 0);
        wanted
            .try_for_each(|(address, it)| self.call.tracee.write(address, &it.to_ne_bytes()))
            .map(|()| Action::Return(0))
    }

    pub(super) fn show_system(&self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let (seconds, free, threads) =
            (self.uptime_ns().div_ceil(SECOND_NS), self.memory().free_bytes, self.thread_count());
        // The fields of `struct sysinfo`: uptime, 3 load averages, total, free and shared memory, buffers, 2
        // sizes of the swap space, the thread count, 2 high memory sizes, and the memory unit.
        let info = [seconds, 0, 0, 0, MEMORY_BYTES, free, 0, BUFFER_BYTES, 0, 0, threads, 0, 0, 1];
        self.call.tracee.write_words(required(address)?, &info).map(|()| Action::Return(0))
    }

    pub(super) fn show_usage(&mut self, who: i32, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        self.kernel.shared.charge_poll();
        let usage = match who {
            libc::RUSAGE_CHILDREN => self.kernel.process().account.children,
            libc::RUSAGE_SELF | libc::RUSAGE_THREAD => {
                self.kernel.process().measure_memory();
                let whole = self.kernel.usage_of(self.kernel.task().process);
                let thread = self.kernel.shared.thread();
                let own = Usage { cpu_ns: thread.cpu_ns.get(), waits: thread.waits.get().into(), ..whole };
                if who == libc::RUSAGE_SELF { whole } else { own }
            }
            _ => return Err(Errno::INVAL),
        };
        self.kernel.note_incident(IncidentKind::ResidentSize);
        self.call.tracee.write_words(required(address)?, &usage.words()).map(|()| Action::Return(0))
    }

    pub(super) fn show_times(&self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let uptime_ns = self.uptime_ns();
        self.kernel.shared.charge_poll();
        let own_ns = self.kernel.shared.process_cpu_time(self.kernel.task().process);
        let times = [own_ns / JIFFY_NS, 0, self.kernel.process().account.children.cpu_ns / JIFFY_NS, 0];
        self.call.tracee.write_words(address, &times).map(|()| Action::Return((uptime_ns / JIFFY_NS) as i64))
    }

    pub(super) fn show_resolution(&self, clock: i32, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        // `clock_getcpuclockid` asks in this way whether a process exists.
        if clock < 0 { self.kernel.shared.call_clock(clock) } else { self.kernel.shared.clock.read(clock) }?;
        self.call.tracee.write_words(address, &Layout::Timespec.encode(1)).map(|()| Action::Return(0))
    }

    pub(super) fn adjust_clock(&self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if self.call.tracee.read_u32(address)? != 0 {
            return Err(Errno(libc::EPERM));
        }
        // A synchronised clock: `struct timex` has only the time and the length of a tick.
        let mut state = [0; 26];
        state[9..11]
            .copy_from_slice(&Layout::Timeval.encode(self.kernel.shared.clock.read(libc::CLOCK_REALTIME)?));
        state[11] = 10_000;
        self.call.tracee.write_words(address, &state).map(|()| Action::Return(0))
    }

    /// Fills buffers, given as address and length, with bytes derived from the seed.
    pub(super) fn fill_randomly(&mut self, buffers: &[(u64, u64)]) -> Result<Action, Errno> {
        let mut total = 0;
        for &(address, length) in buffers {
            let length = length.min(RANDOM_BYTES_MAX - total);
            self.call
                .tracee
                .write(address, &self.kernel.entropy.bytes(length as usize).collect::<Vec<_>>())?;
            total += length;
        }
        Ok(Action::Return(total as i64))
    }
}

const RANDOM_BYTES_MAX: u64 = 32 << 20;
