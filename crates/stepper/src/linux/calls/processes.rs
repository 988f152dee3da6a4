//! Sending signals, waiting for signals and children, and the exit of a thread.

use super::machine::RUSAGE_WORDS;
use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::Stepper;
use crate::linux::clock::{Layout, TICK_NS};
use crate::linux::scheduler::{State, Until, Wait};

impl Stepper {
    /// Sends SIGTERM to the program's main processes, which are left to stop their children. A shell without
    /// a trap would not do that, so its children get the signal too.
    pub fn terminate(&mut self) {
        let processes: Vec<Tracee> = self.processes().collect();
        let parent =
            |child: &Tracee| child.status().id("PPid:").map(Tracee).filter(|it| processes.contains(it));
        let is_wrapper = |process: Tracee| {
            let program = std::fs::read_link(process.proc_path("exe")).unwrap_or_default();
            SHELLS.iter().any(|shell| program.ends_with(shell))
                && process.status().signals("SigCgt:") >> (libc::SIGTERM - 1) & 1 == 0
        };
        let is_main = |process: &&Tracee| std::iter::successors(parent(process), parent).all(is_wrapper);
        let main: Vec<_> = processes.iter().filter(is_main).collect();
        for process in main {
            process.signal(libc::SIGTERM);
        }
        self.may_have_signals = true;
    }

    pub(super) fn send_signal(&mut self, call: &Call) -> Result<Action, Errno> {
        self.clock.spend(TICK_NS);
        let [target, signal, ..] = call.arguments().map(|argument| argument as i32);
        let real = self.ids.real_argument(call.arguments()[0]).map(|id| id as i32);
        let is_target = |tracee: Tracee| Some(tracee.0) == real || tracee.group().map(|group| -group) == real;
        match call.number() {
            libc::SYS_pidfd_send_signal => drop(self.complete(call)),
            libc::SYS_kill if target == -1 => {
                let others = self
                    .tasks
                    .iter()
                    .filter(|task| task.tracee == task.process && task.process != call.process);
                others.for_each(|task| task.process.signal(signal));
                call.skip(0);
            }
            // The host's init ignores signals.
            libc::SYS_kill if target == 1 => return Ok(Action::Return(0)),
            // The id of a process that has been reaped may belong to a stranger by now.
            _ if target != 0 && !self.tasks.iter().any(|task| is_target(task.tracee)) => {
                let is_zombie = real.is_some_and(|id| Tracee(id).status().is_zombie());
                return if is_zombie { Ok(Action::Return(0)) } else { Err(Errno(libc::ESRCH)) };
            }
            libc::SYS_tgkill | libc::SYS_rt_tgsigqueueinfo => drop(self.run_with_ids(call, 2, false)?),
            _ => drop(self.run_with_ids(call, 1, false)?),
        }
        self.collect_dying();
        self.may_have_signals = true;
        Ok(Action::Suspend(State::Ready))
    }

    /// Remembers the handler of SIGSEGV, which a trapped instruction can remove.
    pub(super) fn set_fault_handler(&mut self, call: &Call) -> Action {
        if let Ok(action) = call.tracee.read_words(call.arguments()[1]) {
            self.fault_handlers.insert(call.process, action);
        }
        Action::Pass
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
        let mut probe = call.arguments();
        if !has_signal {
            probe[if is_wait4 { 2 } else { 3 }] |= NO_HANG;
        }
        if is_wait4 || matches!(first as u32, libc::P_PID | libc::P_PGID) {
            let id = &mut probe[usize::from(!is_wait4)];
            let Some(real) = self.ids.real_argument(*id) else {
                return Action::Return(-i64::from(libc::ECHILD));
            };
            *id = real;
        }
        call.replace(call.number(), probe);
        let Some(result) = self.complete(call) else { return Action::GONE };
        // `waitid` returns 0 either way, and stores the child's id at offset 16 of the `siginfo_t`.
        let child = match result {
            0 if !is_wait4 => call.tracee.read_u32(info + 16).map_or(1, i64::from),
            result => result,
        };
        call.finish(if result > 0 { self.ids.shown(Tracee(result as i32)).into() } else { result });
        if child > 0 {
            // Zero the child's `rusage`, which was measured in real time.
            let _ = call.tracee.write_words(if is_wait4 { fourth } else { fifth }, &[0; RUSAGE_WORDS]);
            if !is_wait4 {
                self.ids.translate_stored_signal(call.tracee, info);
            }
        } else if child == 0 && wait_options(call) & NO_HANG == 0 {
            call.repeat(call.number(), call.arguments());
            let exits = self.exits;
            if let Some(task) = self.task(call.tracee) {
                task.found_no_child = Some((exits, [first, second]));
            }
        }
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
    if status.pending_signals() & set == 0 { Err(Errno(libc::EAGAIN)) } else { Ok(Action::Pass) }
}

const SHELLS: [&str; 4] = ["sh", "dash", "bash", "busybox"];
const NO_HANG: u64 = libc::WNOHANG as u64;
