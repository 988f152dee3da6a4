//! The calls that send, await and configure signals.

use libc::{EPERM, ESRCH, SI_TKILL, SI_USER, SIGSEGV};

use super::{Action, Call, Syscall};
use crate::host::call;
use crate::host::tracee::Errno;
use crate::linux::kernel::arch;
use crate::linux::kernel::signals::{Info, Stack};
use crate::linux::kernel::threads::{Until, Wait};
use crate::shared::Phase;
use crate::shared::clock::{Layout, TICK_NS};
use crate::shared::quick::UNBLOCKABLE;

/// How a call names the receivers of a signal.
#[derive(Clone, Copy)]
pub(super) enum Receiver {
    /// A process, a group or all processes, as in `kill(2)`.
    Processes(i32),
    /// The thread's process, or 0 for any, and the thread.
    Thread(i32, i32),
    /// The process behind a descriptor.
    Behind(i32),
}

/// The arguments of `rt_sigtimedwait`. All but the last are addresses.
struct SignalWait {
    set: u64,
    info: u64,
    timeout: u64,
    set_bytes: u64,
}

impl SignalWait {
    fn of(call: &Call) -> Self {
        assert_eq!(call.number(), libc::SYS_rt_sigtimedwait, "no other call accepts a signal");
        let [set, info, timeout, set_bytes, ..] = call.arguments();
        Self { set, info, timeout, set_bytes }
    }
}

impl Syscall<'_> {
    /// `given` is the address of a `siginfo_t`, or 0.
    pub(super) fn send_signal(
        &mut self,
        receiver: Receiver,
        signal: i32,
        given: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let own = self.kernel.task().process;
        let (target, thread) = match receiver {
            Receiver::Processes(id) => (id, None),
            Receiver::Thread(process, id) => (process, Some(id)),
            Receiver::Behind(fd) => (self.receiver_behind(fd)?, None),
        };
        if !(0..=64).contains(&signal) {
            return Err(Errno::INVAL);
        }
        let mut info = Info::of_process(
            signal,
            if thread.is_some() { SI_TKILL } else { SI_USER },
            (own, self.kernel.process().user),
            0,
        );
        if given != 0 {
            let bytes = self.call.tracee.read(given, size_of::<Info>())?;
            for (field, &word) in info.0.iter_mut().zip(bytes.as_chunks().0).skip(1) {
                *field = i32::from_ne_bytes(word);
            }
        }
        let mut receivers: Vec<_> = if let Some(thread) = thread {
            let found =
                self.kernel.tasks.iter().find(|(_, it)| it.id == thread && [0, it.process].contains(&target));
            let (&slot, task) = found.ok_or(Errno(ESRCH))?;
            vec![(task.process, Some(slot))]
        } else {
            self.kernel.processes.receivers(own, target)?.into_iter().map(|id| (id, None)).collect()
        };
        let refused = receivers.extract_if(.., |&mut (id, _)| !self.may_signal(id, signal)).count();
        if refused > 0 && receivers.is_empty() && target != -1 {
            return Err(Errno::PERM);
        }
        // Of the other signals, and of those that `kill` sends, Linux only drops the details.
        let is_queued = signal >= 32 && (given != 0 || thread.is_some());
        let limit = |id| self.kernel.processes[&id].limits.soft(libc::RLIMIT_SIGPENDING);
        if is_queued && receivers.iter().any(|&(id, _)| self.kernel.signals.is_full(id, limit(id))) {
            return Err(Errno::AGAIN);
        }
        if signal == libc::SIGSTOP {
            // The caller may be among them.
            let action = self.suspend(Phase::RETURNING, 0, 0);
            for (id, _) in receivers {
                self.kernel.stop_process(id);
            }
            return Ok(action);
        }
        for (id, slot) in receivers.into_iter().filter(|_| signal != 0) {
            self.kernel.post(id, slot, info);
        }
        // A thread that gets a signal runs first.
        Ok(self.suspend(Phase::RETURNING, 0, 0))
    }

    fn may_signal(&self, id: i32, signal: i32) -> bool {
        let Some(own) = self.kernel.task().credentials.as_ref().filter(|_| id != self.kernel.task().process)
        else {
            return true;
        };
        let target = &self.kernel.processes[&id];
        own.may_signal(&self.kernel.credentials_of(target.tracee))
            || signal == libc::SIGCONT
                && target.relations().session == self.kernel.process().relations().session
    }

    pub(super) fn set_handler(&mut self) -> Result<Action, Errno> {
        self.kernel.lend_handlers();
        let action = self.answer_quickly();
        self.kernel.signals.take_back(&self.kernel.shared);
        action
    }

    pub(super) fn set_signal_stack(&mut self, new: u64, old: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let before = self.kernel.task().stack;
        let pointer = *call::sp(&mut { self.call.registers });
        if new != 0 {
            let words @ [_, flags, bytes] = self.call.tracee.read_words(new)?;
            if before.contains(pointer) {
                return Err(Errno(EPERM));
            } else if flags as i32 & i32::MAX > libc::SS_DISABLE {
                return Err(Errno::INVAL);
            } else if flags as i32 & libc::SS_DISABLE == 0 && bytes < libc::MINSIGSTKSZ as u64 {
                return Err(Errno(libc::ENOMEM));
            }
            self.kernel.task_mut().stack = Stack::of(words);
        }
        self.call.tracee.write_words(old, &before.words(pointer)).map(|()| Action::Return(0))
    }

    pub(super) fn list_pending_signals(&self, address: u64, set_bytes: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        if set_bytes > SET_BYTES {
            return Err(Errno::INVAL);
        }
        let set = self.kernel.signals.pending(self.kernel.current) & self.kernel.shared.thread().mask.get();
        self.call.tracee.write(address, &set.to_le_bytes()[..set_bytes as usize]).map(|()| Action::Return(0))
    }

    pub(super) fn leave_handler(&mut self) -> Action {
        self.kernel.shared.charge_file_call();
        let mut registers = self.call.registers;
        let Ok((mask, stack)) = arch::pop_frame(self.call.tracee, &mut registers) else {
            self.kernel.kill_process(self.kernel.task().process, SIGSEGV);
            return Action::Yield;
        };
        self.kernel.shared.thread().mask.set(mask & !UNBLOCKABLE);
        if !self.kernel.task().stack.contains(*call::sp(&mut { self.call.registers })) {
            self.kernel.task_mut().stack = Stack::of(stack);
        }
        Action::Jump(Box::new(registers))
    }

    pub(super) fn pause(&self) -> Action {
        self.kernel.shared.clock.spend(TICK_NS);
        self.call.wait(Until::Signal(0), None)
    }

    /// Handles `rt_sigsuspend`.
    pub(super) fn pause_with_mask(&self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let [mask] = self.call.tracee.read_words(address)?;
        let wait = Wait { mask: Some(mask & !UNBLOCKABLE), ..Wait::new(self.call, Until::Signal(0), None) };
        Ok(Action::Wait(Box::new(wait)))
    }

    pub(super) fn wait_for_signal(&self) -> Result<Action, Errno> {
        self.kernel.shared.clock.spend(TICK_NS);
        let SignalWait { set, timeout, set_bytes, .. } = SignalWait::of(self.call);
        if set_bytes != SET_BYTES {
            return Err(Errno::INVAL);
        }
        let [set] = self.call.tracee.read_words(set)?;
        let timeout_ns =
            (timeout != 0).then(|| Layout::Timespec.decode(self.call.tracee.read_words(timeout)?));
        Ok(self.call.wait(Until::Signal(set), timeout_ns.transpose()?.and_then(|it| self.deadline_after(it))))
    }

    /// Ends an `rt_sigtimedwait` that no handler has interrupted.
    pub(super) fn accept_signal(&mut self, set: u64) -> Result<Action, Errno> {
        let info = self.kernel.signals.take(self.kernel.current, set).ok_or(Errno::AGAIN)?;
        self.call
            .tracee
            .write_words(SignalWait::of(self.call).info, &info.words())
            .map(|()| Action::Return(info.signal().into()))
    }
}

const SET_BYTES: u64 = 8;
