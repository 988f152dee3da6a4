//! Delivers [`signals`](crate::linux::kernel::signals) by building their frames on a thread's stack. The kernel's own
//! signals stop the thread before they take effect, and join the others.

use libc::{SIGKILL, user_regs_struct};
use log::debug;

use crate::Notice;
use crate::host::ProcessIds as _;
use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::signals::{AUTODISARM, Effect, FAULTS, Frame, Handler, Info, RESTART, Stack, bit};
use crate::linux::kernel::threads::Turn;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::quick::UNBLOCKABLE;

impl Stepper {
    /// Sends a signal from 1 to 64 to a process, or to the thread in a slot.
    pub(crate) fn post(&mut self, id: i32, slot: Option<usize>, info: Info) {
        let effect = self.signals.post(id, slot, info, |slot| self.shared.slot(slot).mask.get());
        debug!("stepper: signal sent process={id} signal={} effect={effect:?}", info.signal());
        match effect {
            Effect::Kills => self.kill_process(id, SIGKILL),
            Effect::Stops => self.notice(Notice::Refused("stops a process with a signal".to_owned())),
            Effect::Pending | Effect::Discarded => {}
        }
    }

    /// Whether a signal would end a wait of a thread that blocks the signals in `mask`.
    pub(crate) fn is_signalled(&self, slot: usize, mask: Option<u64>) -> bool {
        self.signals.interrupts(slot, mask.unwrap_or(self.shared.slot(slot).mask.get()))
    }

    /// Handles a stop for one of the kernel's signals. Returns it if an instruction has caused it.
    pub(crate) fn take_kernel_signal(&mut self, tracee: Tracee) -> Option<Info> {
        let mut info = Info(*tracee.signal_info()?.first_chunk()?);
        let [signal, _, code, ..] = info.0;
        let id = self.ids.shown(tracee);
        if code > 0 && FAULTS.contains(&signal) {
            return Some(info);
        } else if code <= 0 {
            info.0[4] = self.ids.shown(Tracee(info.0[4]));
            if self.has_root() {
                info.0[5] = self.processes.get(info.0[4]).map_or(0, |sender| sender.user as i32);
            }
        }
        // The watchdog's signal may arrive late. The other two answer a call of the running thread.
        if signal != libc::SIGSTOP {
            let is_running = self.tasks.get(&self.current).is_some_and(|task| task.process == id);
            let is_answer = is_running && matches!(signal, libc::SIGPIPE | libc::SIGXFSZ);
            self.post(id, is_answer.then_some(self.current), info);
        }
        None
    }

    /// Lets the running thread handle a fault. Blocking or ignoring its signal makes it fatal.
    pub(crate) fn raise_fault(
        &mut self,
        tracee: Tracee,
        registers: user_regs_struct,
        info: Info,
    ) -> Result<Turn, TraceError> {
        let signal = info.signal();
        let mask = self.shared.slot(self.current).mask.get();
        if mask & bit(signal) != 0 || !self.signals.handler(self.task().process, signal).is_set() {
            self.kill_process(self.task().process, signal);
            return Err(TraceError::Died);
        }
        self.signals.force(self.current, info);
        // A thread that faults again and again must let time pass.
        self.shared.charge_file_call();
        self.continue_at(tracee, registers)
    }

    /// Ends a call. An interrupted one starts again if the handler asks for that.
    pub(crate) fn return_from(&mut self, call: &Call, mut result: i64) -> Result<Turn, TraceError> {
        if result == -i64::from(RESTART.0) {
            if self.signals.restarts_call(self.current, self.blocked()) {
                return self.continue_at(call.tracee, call.rewound());
            }
            result = -i64::from(libc::EINTR);
        }
        self.on_call_returns(call.tracee, result);
        self.continue_at(call.tracee, call.returning(result))
    }

    /// Lets the running thread continue with these registers, after the handlers of its signals.
    pub(crate) fn continue_at(
        &mut self,
        tracee: Tracee,
        mut registers: user_regs_struct,
    ) -> Result<Turn, TraceError> {
        self.on_user_code();
        while let Some(info) = self.signals.take(self.current, !self.blocked()) {
            let signal = info.signal();
            let id = self.task().process;
            let handler = self.signals.handler(self.task().process, signal);
            if handler.ignores_in(id, signal) {
                continue;
            }
            if !handler.is_set() {
                if !self.on_fatal_signal(signal, &registers) {
                    self.kill_process(id, signal);
                }
                return Err(TraceError::Died);
            }
            if let Err(error) = self.enter_handler(tracee, &mut registers, info, handler) {
                // Linux does the same if the stack has no room for the frame.
                self.kill_process(id, libc::SIGSEGV);
                return Err(error);
            }
        }
        self.signals.set_temporary_mask(None);
        self.insist(call::leave_kernel(tracee, registers))?;
        Ok(Turn::Continues)
    }

    fn blocked(&self) -> u64 {
        self.signals.temporary_mask().unwrap_or(self.shared.slot(self.current).mask.get())
    }

    fn enter_handler(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
        info: Info,
        handler: Handler,
    ) -> Result<(), TraceError> {
        let stack = self.task().stack;
        let pointer = *call::sp(registers);
        let switches = handler.has(libc::SA_ONSTACK) && stack.bytes > 0 && !stack.contains(pointer);
        let top =
            if switches { stack.start.wrapping_add(stack.bytes) } else { pointer.wrapping_sub(RED_ZONE) };
        let mask = self.shared.slot(self.current).mask.get();
        let frame = Frame { info, handler, mask, stack: stack.words(pointer) };
        let (address, words) = arch::push_frame(tracee, registers, top, &frame);
        if tracee.write_words(address, &words).is_err() {
            // Only the process itself can make its stack grow.
            self.inject(tracee, libc::SYS_getcpu, &[address])?;
            tracee.write_words(address, &words)?;
        }
        let own = if handler.has(libc::SA_NODEFER) { 0 } else { bit(info.signal()) };
        self.shared.slot(self.current).mask.set((self.blocked() | handler.mask | own) & !UNBLOCKABLE);
        self.signals.set_temporary_mask(None);
        if stack.flags & AUTODISARM != 0 {
            self.task_mut().stack = Stack::default();
        }
        if handler.has(libc::SA_RESETHAND) {
            self.signals.reset_handler(self.task().process, info.signal());
        }
        Ok(())
    }
}

const RED_ZONE: u64 = 128;
