//! Futexes, on which locks and condition variables are built. The kernel never sees a wait or a wake.

use std::cell::LazyCell;

use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::clock::{BOOT_NS, EPOCH_NS, Layout, TICK_NS};
use crate::linux::scheduler::{Futex, State, Task, Until, Wake};

impl Stepper {
    pub(super) fn futex(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        let [address, operation, value, timeout, _, last] = call.arguments();
        let (operation, value) = (operation as i32, value as u32);
        let command = operation & libc::FUTEX_CMD_MASK;
        let has_bits = matches!(command, libc::FUTEX_WAIT_BITSET | libc::FUTEX_WAKE_BITSET);
        let bits = if has_bits { last as u32 } else { u32::MAX };
        let is_private = operation & libc::FUTEX_PRIVATE_FLAG != 0;
        let futex = Futex { address, value, bits, is_private, is_woken: false };
        match command {
            libc::FUTEX_WAIT | libc::FUTEX_WAIT_BITSET => {
                self.release_if_orphaned(call.tracee, &futex);
                if call.tracee.read_u32(address)? != value {
                    return Err(Errno(libc::EAGAIN));
                }
                if timeout == 0 {
                    return Ok(call.wait(Until::Futex(futex), None));
                }
                let time_ns = Layout::Timespec.decode(call.tracee.read_words(timeout)?)?;
                let origin_ns = if operation & libc::FUTEX_CLOCK_REALTIME == 0 { BOOT_NS } else { EPOCH_NS };
                let due_ns = if has_bits {
                    time_ns.saturating_sub(self.clock.shifted(origin_ns))
                } else {
                    self.clock.now() + time_ns
                };
                Ok(call.wait(Until::Futex(futex), self.deadline(due_ns)))
            }
            libc::FUTEX_WAKE | libc::FUTEX_WAKE_BITSET => Ok(self.wake_futex(call, &futex, value.max(1))),
            libc::FUTEX_CMP_REQUEUE if call.tracee.read_u32(address)? != last as u32 => {
                Err(Errno(libc::EAGAIN))
            }
            // Waking the threads instead of requeueing them is correct, since futexes may wake spuriously.
            libc::FUTEX_REQUEUE | libc::FUTEX_CMP_REQUEUE => Ok(self.wake_futex(call, &futex, u32::MAX)),
            _ => self.refuse(&format!("uses futex operation {command}"), libc::ENOSYS),
        }
    }

    fn wake_futex(&mut self, call: &Call, target: &Futex, count_max: u32) -> Action {
        // Another process may have mapped the same word at a different address.
        let word = LazyCell::new(|| call.tracee.shared_memory_at(target.address));
        let is_waiter = |task: &Task, futex: &Futex| {
            if task.process == call.process {
                return futex.address == target.address;
            }
            let are_shared = !target.is_private && !futex.is_private;
            are_shared && word.is_some() && task.tracee.shared_memory_at(futex.address) == *word
        };
        let mut waiters =
            waiters(&mut self.tasks, |task, futex| futex.bits & target.bits != 0 && is_waiter(task, futex));
        let count = waiters.len().min(count_max as usize);
        while waiters.len() > count {
            waiters.remove(self.schedule.below(waiters.len() as u64) as usize);
        }
        for futex in waiters {
            futex.is_woken = true;
        }
        Action::Return(count as i64)
    }

    /// Marks a robust mutex whose owner has died. The kernel cannot, because the word holds a virtual id.
    fn release_if_orphaned(&self, waiter: Tracee, futex: &Futex) {
        // In the GNU C library, this field of a mutex has a flag for robustness.
        let is_robust =
            || waiter.read_u32(futex.address + 16).is_ok_and(|kind| kind < 1 << 10 && kind & 16 != 0);
        let owner = (futex.value & libc::FUTEX_TID_MASK) as i32;
        if !futex.is_private
            && futex.value & libc::FUTEX_WAITERS != 0
            && self.ids.has_assigned(owner)
            && self.tasks.iter().all(|task| self.ids.shown(task.tracee) != owner)
            && is_robust()
            && waiter.read_u32(futex.address).is_ok_and(|value| value == futex.value)
        {
            let _ =
                waiter.write(futex.address, &(libc::FUTEX_WAITERS | libc::FUTEX_OWNER_DIED).to_ne_bytes());
        }
    }

    /// Wakes the waiters whose word has changed at the death of one of a process's threads.
    pub(in crate::linux) fn wake_changed_futexes(&mut self, process: Tracee) {
        for task in &self.tasks {
            if let State::Waiting(wait) = &task.state
                && let Until::Futex(futex) = &wait.until
            {
                self.release_if_orphaned(task.tracee, futex);
            }
        }
        let has_changed = |task: &Task, futex: &Futex| {
            (task.process == process || !futex.is_private)
                && task.tracee.read_u32(futex.address).is_ok_and(|value| value != futex.value)
        };
        for futex in waiters(&mut self.tasks, has_changed) {
            futex.is_woken = true;
        }
    }
}

/// The selected futexes on which threads wait and have not been woken yet.
fn waiters(tasks: &mut [Task], selects: impl Fn(&Task, &Futex) -> bool) -> Vec<&mut Futex> {
    let is_selected = |task: &&mut Task| {
        let State::Waiting(wait) = &task.state else { return false };
        matches!(&wait.until, Until::Futex(futex) if !futex.is_woken && selects(task, futex))
    };
    tasks.iter_mut().filter(is_selected).filter_map(futex_of).collect()
}

fn futex_of(task: &mut Task) -> Option<&mut Futex> {
    let State::Waiting(wait) = &mut task.state else { return None };
    let Until::Futex(futex) = &mut wait.until else { return None };
    Some(futex)
}

pub(super) fn end_wait(futex: &Futex, wake: Wake, has_timeout: bool) -> Result<Action, Errno> {
    match wake {
        _ if futex.is_woken => Ok(Action::Return(0)),
        // Do not pass this call to the kernel, which would compare the timeout with the real clock.
        Wake::Signal if has_timeout => Err(Errno(libc::EINTR)),
        Wake::Signal => Ok(Action::Pass),
        Wake::Ready | Wake::Timeout => Err(Errno(libc::ETIMEDOUT)),
    }
}
