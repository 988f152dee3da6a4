//! The calls that need nothing but the scheduler's state: futexes, sleeps, clocks, ids, and the masks and
//! actions of signals. The kernel never sees them.

use super::clock::{Layout, MONOTONIC, REALTIME, TICK_NS};
use super::costs::Price;
use super::{Futex, NEVER, Phase, Shared, Thread, number};
use crate::errno::Errno;

/// The memory of the calling process.
pub(crate) trait Memory {
    fn read<const N: usize>(&self, address: u64) -> Result<[u64; N], Errno>;
    fn read_u32(&self, address: u64) -> Result<u32, Errno>;
    /// Does nothing if the address is 0.
    fn write<const N: usize>(&self, address: u64, words: [u64; N]) -> Result<(), Errno>;
    /// Whether a thread of another process waits on the word that the caller has at `address`.
    fn is_awaited(&self, address: u64, waiter: &Thread) -> bool;
}

/// The result of a call, or `None` if the thread's turn has ended.
pub(crate) type Answer = Result<Option<i64>, Errno>;

pub(crate) fn is_quick(call: i64, [_, operation, ..]: [u64; 6]) -> bool {
    match call {
        number::FUTEX => {
            matches!(operation & COMMAND, WAIT | WAKE | REQUEUE | CMP_REQUEUE | WAIT_BITSET | WAKE_BITSET)
        }
        number::NANOSLEEP | number::CLOCK_NANOSLEEP | number::SCHED_YIELD | number::CLOCK_GETTIME => true,
        _ => is_unobservable(call),
    }
}

pub(crate) fn is_worth_patching(call: i64, arguments: [u64; 6]) -> bool {
    is_quick(call, arguments)
        || uses_mailboxes(call)
        || sets_mode(call, arguments)
        || super::lent_files::is_on_files(call, arguments)
}

/// Whether the guest can answer a call if its files have mailboxes.
pub(crate) fn uses_mailboxes(call: i64) -> bool {
    matches!(call, number::READ | number::READV | number::RECVFROM | number::RECVMSG)
        || matches!(call, number::WRITE | number::WRITEV | number::SENDTO | number::SENDMSG)
        || matches!(call, number::EPOLL_CTL | number::EPOLL_WAIT | number::EPOLL_PWAIT)
        || matches!(call, number::POLL | number::PPOLL | number::SELECT | number::PSELECT6)
        || matches!(call, number::SOCKET | number::SETSOCKOPT | number::CONNECT | number::CLOSE)
        || matches!(call, number::GETSOCKOPT | number::SHUTDOWN)
}

/// Whether it is `F_SETFL` or `FIONBIO`, which the guest can answer for a network socket.
pub(crate) fn sets_mode(call: i64, [_, command, ..]: [u64; 6]) -> bool {
    matches!((call, command as u32), (number::FCNTL, 4) | (number::IOCTL, 0x5421))
}

/// Whether no other thread can tell that one of these calls has happened.
pub(crate) fn is_unobservable(call: i64) -> bool {
    matches!(call, number::GETPID | number::GETTID | number::RT_SIGPROCMASK | number::RT_SIGACTION)
}

impl Futex {
    pub(crate) fn is_private(self) -> bool {
        self.operation & PRIVATE != 0
    }
}

impl Shared {
    /// Handles a call for which [`is_quick`] holds.
    pub(crate) fn answer(&self, call: i64, arguments: [u64; 6], memory: &impl Memory) -> Answer {
        let [first, second, third, ..] = arguments;
        match call {
            number::FUTEX => self.futex(arguments, memory),
            number::NANOSLEEP => self.sleep(MONOTONIC, false, first, memory),
            number::CLOCK_NANOSLEEP => self.sleep(first as i32, second & 1 == 1, third, memory),
            number::SCHED_YIELD => {
                self.charge_poll();
                self.thread().priority.set(super::priority::LAST);
                self.end_turn(Phase::RETURNING, 0, 0);
                Ok(None)
            }
            number::CLOCK_GETTIME if second == 0 => self.call_clock(first as i32).and(Err(Errno::FAULT)),
            number::CLOCK_GETTIME => memory
                .write(second, Layout::Timespec.encode(self.call_clock(first as i32)?))
                .map(|()| Some(0)),
            _ => {
                self.charge_file_call();
                match call {
                    number::GETPID => Ok(Some(self.thread().process.get().into())),
                    number::GETTID => Ok(Some(self.thread().id.get().into())),
                    number::RT_SIGACTION => self.dispositions.swap(arguments, memory),
                    _ => self.change_mask(arguments, memory),
                }
            }
        }
    }

    /// Reads a clock with a system call.
    pub(crate) fn call_clock(&self, clock: i32) -> Result<u64, Errno> {
        self.charge_poll();
        self.clock.charge_reads();
        // See `MAKE_THREAD_CPUCLOCK` in Linux. The id 0 stands for the caller.
        let id = match clock {
            THREAD_CPU_TIME => 0,
            ..0 if clock & 4 != 0 => !(clock >> 3),
            PROCESS_CPU_TIME | -8..0 => return Ok(self.process_cpu_time(self.thread().process.get())),
            ..0 => {
                let process = !(clock >> 3);
                let exists = self.threads().iter().any(|it| it.process.get() == process);
                return exists.then(|| self.process_cpu_time(process)).ok_or(Errno::INVAL);
            }
            _ => return self.clock.read(clock),
        };
        self.settle_cpu_time();
        let thread =
            if id == 0 { Some(self.thread()) } else { self.threads().iter().find(|it| it.id.get() == id) };
        thread.map(|thread| thread.cpu_ns.get()).ok_or(Errno::INVAL)
    }

    fn change_mask(&self, [how, new, old, size, ..]: [u64; 6], memory: &impl Memory) -> Answer {
        let before = self.thread().mask.get();
        if size != 8 {
            return Err(Errno::INVAL);
        } else if new != 0 {
            // Libraries probe addresses with an invalid `how`, so a fault comes first.
            let [set] = memory.read(new)?;
            let mask = *[before | set, before & !set, set].get(how as u32 as usize).ok_or(Errno::INVAL)?;
            self.thread().mask.set(mask & !UNBLOCKABLE);
        }
        memory.write(old, [before]).map(|()| Some(0))
    }

    fn sleep(&self, clock: i32, is_absolute: bool, time: u64, memory: &impl Memory) -> Answer {
        self.clock.spend(TICK_NS);
        Ok(self.wait(Phase::SLEEPING, 0, self.deadline_at(clock, is_absolute, time, memory)?))
    }

    fn deadline_at(
        &self,
        clock: i32,
        is_absolute: bool,
        time: u64,
        memory: &impl Memory,
    ) -> Result<u64, Errno> {
        let (origin_ns, time_ns) = (self.clock.origin(clock)?, Layout::Timespec.decode(memory.read(time)?)?);
        // Nanoseconds only count readings. The call's own tick makes up for rounding down.
        let due_ns = if is_absolute {
            time_ns.saturating_sub(origin_ns).next_multiple_of(1000)
        } else {
            self.clock.now() + (time_ns + 500) / 1000 * 1000
        };
        Ok(self.deadline(due_ns).unwrap_or(NEVER))
    }

    /// `result` is that of a timeout.
    fn wait(&self, phase: Phase, result: i64, deadline_ns: u64) -> Option<i64> {
        if deadline_ns <= self.clock.now() {
            self.charge_poll();
            return Some(result);
        }
        if phase == Phase::ON_FUTEX {
            self.add_backlog(Price::Switch);
        }
        self.note_progress();
        self.thread().waits.update(|waits| waits.wrapping_add(1));
        self.end_turn(phase, result, deadline_ns);
        None
    }

    fn futex(&self, [address, operation, value, timeout, _, last]: [u64; 6], memory: &impl Memory) -> Answer {
        self.clock.spend(TICK_NS);
        let (command, value) = (operation & COMMAND, value as u32);
        let has_bits = matches!(command, WAIT_BITSET | WAKE_BITSET);
        let futex = Futex { address, value, bits: if has_bits { last as u32 } else { u32::MAX }, operation };
        match command {
            WAIT | WAIT_BITSET if memory.read_u32(address)? != value => Err(Errno::AGAIN),
            WAIT | WAIT_BITSET => {
                let clock = if operation & ON_CALENDAR == 0 { MONOTONIC } else { REALTIME };
                let deadline_ns =
                    if timeout == 0 { NEVER } else { self.deadline_at(clock, has_bits, timeout, memory)? };
                self.thread().futex.set(futex);
                Ok(self.wait(Phase::ON_FUTEX, -i64::from(Errno::TIMEDOUT.0), deadline_ns))
            }
            WAKE | WAKE_BITSET => Ok(Some(self.wake_waiters(futex, value.max(1).into(), memory))),
            CMP_REQUEUE if memory.read_u32(address)? != last as u32 => Err(Errno::AGAIN),
            // Waking the threads instead of requeueing them is correct, since futexes may wake spuriously.
            _ => Ok(Some(self.wake_waiters(futex, u64::MAX, memory))),
        }
    }

    /// The seed chooses among the waiters, by selection sampling (Knuth, volume 2, algorithm 3.4.2S).
    fn wake_waiters(&self, target: Futex, count_max: u64, memory: &impl Memory) -> i64 {
        let own = self.thread().memory.get();
        let waiters = self.threads().iter().filter(|thread| {
            let futex = thread.futex.get();
            thread.phase.get() == Phase::ON_FUTEX
                && futex.bits & target.bits != 0
                && if thread.memory.get() == own {
                    futex.address == target.address
                } else {
                    !target.is_private() && !futex.is_private() && memory.is_awaited(target.address, thread)
                }
        });
        let mut left = waiters.clone().count() as u64;
        let (count, mut needed) = (left.min(count_max), left.min(count_max));
        for thread in waiters {
            if needed > 0 && (needed >= left || self.schedule.below(left) < needed) {
                thread.wake();
                needed -= 1;
            }
            left = left.saturating_sub(1);
        }
        if count > 0 {
            self.note_handover();
        }
        count as i64
    }
}

impl Thread {
    /// Ends its wait on a futex.
    pub(crate) fn wake(&self) {
        self.phase.set(Phase::RETURNING);
        self.result.set(0);
        self.due_ns.set(0);
    }
}

/// SIGKILL and SIGSTOP.
pub(crate) const UNBLOCKABLE: u64 = 1 << 8 | 1 << 18;

const PROCESS_CPU_TIME: i32 = 2;
const THREAD_CPU_TIME: i32 = 3;

// The commands and flags of `futex(2)`.
const WAIT: u64 = 0;
const WAKE: u64 = 1;
const REQUEUE: u64 = 3;
const CMP_REQUEUE: u64 = 4;
const WAIT_BITSET: u64 = 9;
const WAKE_BITSET: u64 = 10;
pub(crate) const PRIVATE: u64 = 128;
const ON_CALENDAR: u64 = 256;
const COMMAND: u64 = u32::MAX as u64 & !(PRIVATE | ON_CALENDAR);
