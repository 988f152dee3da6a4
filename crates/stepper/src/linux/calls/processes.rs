//! Sending signals, waiting for signals and children, and the exit of a thread.

use libc::user_regs_struct;

use super::machine::RUSAGE_WORDS;
use super::{Action, Call};
use crate::linux::Stepper;
use crate::linux::clock::{Layout, TICK_NS};
use crate::linux::scheduler::{State, Until, Wait};
use crate::linux::tracee::Errno;

impl Stepper {
    pub(super) fn send_signal(&mut self, call: &Call) -> Action {
        self.clock.spend(TICK_NS);
        self.finish_call(call.tracee);
        self.collect_dying();
        self.may_have_signals = true;
        Action::Suspend(State::Ready)
    }

    pub(super) fn wait_for_signal(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        self.may_have_signals = true;
        let [set, _, timeout, ..] = call.arguments();
        let mut wait = Wait::new(call, Until::Signal(0), None);
        if call.number() == libc::SYS_rt_sigsuspend {
            wait.mask = Some(call.tracee.read_words::<1>(set)?[0]);
        } else if call.number() == libc::SYS_rt_sigtimedwait {
            wait.until = Until::Signal(call.tracee.read_words::<1>(set)?[0]);
            if timeout != 0 {
                let timeout_ns = Layout::Timespec.decode(call.tracee.read_words(timeout)?)?;
                wait.deadline_ns = self.deadline(self.clock.now() + timeout_ns);
            }
        }
        Ok(Action::Wait(Box::new(wait)))
    }

    /// Handles `wait4` and `waitid`. The call first runs with `WNOHANG`, so that the kernel decides which
    /// children match. If none has exited, the call is restarted, and the thread is held at its entry until
    /// the next process exits.
    pub(super) fn wait_for_child(&mut self, call: &Call) -> Action {
        let (exits, [first, second, ..]) = (self.exits, call.arguments());
        if self.task(call.tracee).and_then(|task| task.found_no_child.take())
            == Some((exits, [first, second]))
            && wait_options(call) & NO_HANG == 0
        {
            return call.wait(Until::Exit(exits), None);
        }
        self.charge_poll(call);
        self.reap_child(call, false)
    }

    /// Runs `wait4` or `waitid` in the kernel. If a signal is pending, the call cannot block, so `WNOHANG` is
    /// not added.
    pub(super) fn reap_child(&mut self, call: &Call, has_signal: bool) -> Action {
        let is_wait4 = call.number() == libc::SYS_wait4;
        let [first, second, info, fourth, fifth, _] = call.arguments();
        let mut probe = call.registers;
        if !has_signal {
            *(if is_wait4 { &mut probe.rdx } else { &mut probe.r10 }) |= NO_HANG;
        }
        call.tracee.set_registers(&probe);
        let Some(after) = self.finish_call(call.tracee) else { return Action::Suspend(State::Ready) };
        let mut registers = user_regs_struct { rdx: call.registers.rdx, r10: call.registers.r10, ..after };
        // `waitid` returns 0 either way, and stores the child's id at offset 16 of the `siginfo_t`.
        let child = match after.rax as i64 {
            0 if !is_wait4 => call.tracee.read_u32(info + 16).map_or(1, i64::from),
            result => result,
        };
        if child > 0 {
            // Zero the child's `rusage`, which was measured in real time.
            let _ = call.tracee.write_words(if is_wait4 { fourth } else { fifth }, &[0; RUSAGE_WORDS]);
        } else if child == 0 && wait_options(call) & NO_HANG == 0 {
            // Go back to the `syscall` instruction, which is two bytes long.
            (registers.rip, registers.rax) = (registers.rip - 2, call.registers.orig_rax);
            let exits = self.exits;
            if let Some(task) = self.task(call.tracee) {
                task.found_no_child = Some((exits, [first, second]));
            }
        }
        call.tracee.set_registers(&registers);
        Action::Pass
    }

    pub(super) fn exit_thread(&mut self, call: &Call) -> Action {
        self.clock.spend(TICK_NS);
        if call.tracee == call.process && self.threads_of(call.process) > 1 {
            return Action::Suspend(State::Exiting);
        }
        Action::Pass
    }
}

fn wait_options(call: &Call) -> u64 {
    call.arguments()[if call.number() == libc::SYS_wait4 { 2 } else { 3 }]
}

/// Ends `rt_sigtimedwait` at its deadline. It checks for a pending signal first, because with a timeout of
/// zero no such check has happened yet.
pub(super) fn end_timed_signal_wait(call: &Call) -> Result<Action, Errno> {
    let ([set], status) = (call.tracee.read_words(call.arguments()[0])?, call.tracee.status());
    let pending = status.signals("SigPnd:") | status.signals("ShdPnd:");
    if pending & set == 0 { Err(Errno(libc::EAGAIN)) } else { Ok(Action::Pass) }
}

const NO_HANG: u64 = libc::WNOHANG as u64;
