//! Random numbers, and the description of the machine: four CPUs and 4 GiB of free memory.
//!
//! Only one thread runs at a time all the same. But a runtime that saw one CPU would not even switch to
//! another of its tasks during a short call, which hides races.

use super::{Action, Call};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::shared::clock::{BOOT_NS, Layout, SECOND_NS};

impl Stepper {
    pub(super) fn describe_machine(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let tracee = call.tracee;
        let [first, second, third, ..] = call.arguments();
        let uptime_ns = BOOT_NS + self.shared.clock.now();
        let result = match call.number() {
            libc::SYS_getrandom => return self.fill_randomly(call, &[(first, second)]),
            libc::SYS_mincore => {
                // The kernel checks the range. Which pages are resident depends on the machine, so all are.
                if self.complete(call) == Some(0) {
                    let _ = tracee.write(third, &vec![1; second.div_ceil(crate::files::PAGE) as usize]);
                }
                return Ok(Action::Resume);
            }
            libc::SYS_getcpu => {
                let cpu_and_node = [(first, self.task().priorities.cpu()), (second, 0)];
                let mut wanted = cpu_and_node.into_iter().filter(|&(address, _)| address != 0);
                wanted.try_for_each(|(address, it)| tracee.write(address, &it.to_ne_bytes())).map(|()| 0)
            }
            libc::SYS_sysinfo => {
                // The fields of `struct sysinfo`: uptime, 3 load averages, total and free memory, 4 more
                // sizes, the process count, 2 high memory sizes, and the memory unit.
                let info =
                    [uptime_ns / SECOND_NS, 0, 0, 0, MEMORY_BYTES, MEMORY_BYTES, 0, 0, 0, 0, 1, 0, 0, 1];
                tracee.write_words(first, &info).map(|()| 0)
            }
            libc::SYS_getrusage => {
                self.shared.charge_poll();
                let mut usage = [0; RUSAGE_WORDS];
                usage[..2].copy_from_slice(&Layout::Timeval.encode(self.shared.clock.cpu_time()));
                tracee.write_words(second, &usage).map(|()| 0)
            }
            libc::SYS_times => {
                self.shared.charge_poll();
                let times = [self.shared.clock.cpu_time() / JIFFY_NS, 0, 0, 0];
                tracee.write_words(first, &times).map(|()| uptime_ns / JIFFY_NS)
            }
            libc::SYS_clock_getres => {
                self.shared.clock.read(first as i32)?;
                tracee.write_words(second, &Layout::Timespec.encode(1)).map(|()| 0)
            }
            libc::SYS_adjtimex | libc::SYS_clock_adjtime => {
                let address = if call.number() == libc::SYS_adjtimex { first } else { second };
                if tracee.read_u32(address)? != 0 {
                    return Err(Errno(libc::EPERM));
                }
                // A synchronised clock: `struct timex` has only the time and the length of a tick.
                let mut state = [0; 26];
                state[9..11]
                    .copy_from_slice(&Layout::Timeval.encode(self.shared.clock.read(libc::CLOCK_REALTIME)?));
                state[11] = 10_000;
                tracee.write_words(address, &state).map(|()| 0)
            }
            number => unreachable!("system call {number} does not describe the machine"),
        };
        result.map(|value| Action::Return(value as i64))
    }

    /// Fills buffers, given as address and length, with bytes derived from the seed.
    pub(super) fn fill_randomly(&mut self, call: &Call, buffers: &[(u64, u64)]) -> Result<Action, Errno> {
        let mut total = 0;
        for &(address, length) in buffers {
            let length = length.min(RANDOM_BYTES_MAX - total);
            call.tracee.write(address, &self.entropy.bytes(length as usize).collect::<Vec<_>>())?;
            total += length;
        }
        Ok(Action::Return(total as i64))
    }
}

/// The unit of the times in `/proc` and `times`.
pub(super) const JIFFY_NS: u64 = SECOND_NS / 100;
pub(super) const RUSAGE_WORDS: usize = 18;
const MEMORY_BYTES: u64 = 4 << 30;
const RANDOM_BYTES_MAX: u64 = 32 << 20;
