//! Delivers [`signals`](crate::linux::kernel::signals) by building their frames on a thread's stack. The
//! kernel's own signals stop the thread before they take effect, and join the others.

use libc::user_regs_struct;

use crate::host::call::{self, Call};
use crate::host::tracee::Tracee;
use crate::linux::Stepper;
use crate::linux::kernel::arch;
use crate::linux::kernel::signals::{AUTODISARM, Frame, Handler, Info, RESTART, Stack, bit};
use crate::linux::kernel::threads::Turn;
use crate::linux::kernel::trace_error::TraceError;
use crate::shared::quick::UNBLOCKABLE;

impl Stepper {
    /// Whether a signal would end a wait of a thread that blocks the signals in `mask`.
    pub(crate) fn is_signalled(&self, slot: usize, mask: Option<u64>) -> bool {
        self.kernel.signals.interrupts(slot, mask.unwrap_or(self.kernel.shared.slot(slot).mask.get()))
    }

    /// Lets the running thread handle a fault. Blocking or ignoring its signal makes it fatal.
    pub(super) fn raise_fault(
        &mut self,
        tracee: Tracee,
        registers: user_regs_struct,
        info: Info,
    ) -> Result<Turn, TraceError> {
        let signal = info.signal();
        let mask = self.kernel.shared.slot(self.kernel.current).mask.get();
        if mask & bit(signal) != 0
            || !self.kernel.signals.handler(self.kernel.task().process, signal).is_set()
        {
            let process = self.kernel.task().process;
            self.kernel.kill_process(process, signal);
            return Err(TraceError::Died);
        }
        self.kernel.signals.force(self.kernel.current, info);
        // A thread that faults again and again must let time pass.
        self.kernel.shared.charge_file_call();
        self.continue_at(tracee, registers)
    }

    /// Ends a call. An interrupted one starts again if the handler asks for that.
    pub(super) fn return_from(&mut self, call: &Call, mut result: i64) -> Result<Turn, TraceError> {
        if result == -i64::from(RESTART.0) {
            // This is decided first, because the signal's frame saves the registers with which the call goes
            // on.
            if self.kernel.signals.restarts_call(self.kernel.current, self.blocked()) {
                return self.continue_at(call.tracee, call.rewound());
            }
            result = -i64::from(libc::EINTR);
        }
        self.on_call_returns(call.tracee, result);
        self.continue_at(call.tracee, call.returning(result))
    }

    /// Lets the running thread continue with these registers, after the handlers of its signals.
    pub(super) fn continue_at(
        &mut self,
        tracee: Tracee,
        mut registers: user_regs_struct,
    ) -> Result<Turn, TraceError> {
        assert!(
            self.kernel.tasks.get(&self.kernel.current).is_none_or(|task| task.tracee == tracee),
            "signals are delivered to the running thread"
        );
        self.on_user_code();
        // As on Linux, each signal's frame goes on top of the last, so the last handler runs first. Each
        // handler's mask applies to the signals that follow.
        while let Some(info) = self.kernel.signals.take(self.kernel.current, !self.blocked()) {
            let signal = info.signal();
            let id = self.kernel.task().process;
            let handler = self.kernel.signals.handler(self.kernel.task().process, signal);
            if handler.ignores_in(id, signal) {
                continue;
            }
            if !handler.is_set() {
                if !self.on_fatal_signal(signal, &registers) {
                    self.kernel.kill_process(id, signal);
                }
                return Err(TraceError::Died);
            }
            if let Err(error) = self.enter_handler(tracee, &mut registers, info, handler) {
                // Linux does the same if the stack has no room for the frame.
                self.kernel.kill_process(id, libc::SIGSEGV);
                return Err(error);
            }
        }
        self.kernel.signals.set_temporary_mask(None);
        self.load_thread(tracee, &registers)?;
        Ok(Turn::Continues)
    }

    fn blocked(&self) -> u64 {
        self.kernel
            .signals
            .temporary_mask()
            .unwrap_or(self.kernel.shared.slot(self.kernel.current).mask.get())
    }

    fn enter_handler(
        &mut self,
        tracee: Tracee,
        registers: &mut user_regs_struct,
        info: Info,
        handler: Handler,
    ) -> Result<(), TraceError> {
        // The frame saves them.
        self.load_vectors();
        let stack = self.kernel.task().stack;
        let pointer = *call::sp(registers);
        let switches = handler.has(libc::SA_ONSTACK) && stack.bytes > 0 && !stack.contains(pointer);
        let top =
            if switches { stack.start.wrapping_add(stack.bytes) } else { pointer.wrapping_sub(RED_ZONE) };
        let mask = self.kernel.shared.slot(self.kernel.current).mask.get();
        // The frame gets the thread's own mask and not a call's temporary one, because `sigreturn` restores
        // it.
        let frame = Frame { info, handler, mask, stack: stack.words(pointer) };
        let (address, words) = arch::push_frame(tracee, registers, top, &frame);
        if tracee.write_words(address, &words).is_err() {
            // Only the process itself can make its stack grow.
            self.kernel.inject(tracee, libc::SYS_getcpu, &[address])?;
            tracee.write_words(address, &words)?;
        }
        let own = if handler.has(libc::SA_NODEFER) { 0 } else { bit(info.signal()) };
        self.kernel
            .shared
            .slot(self.kernel.current)
            .mask
            .set((self.blocked() | handler.mask | own) & !UNBLOCKABLE);
        self.kernel.signals.set_temporary_mask(None);
        if stack.flags & AUTODISARM != 0 {
            self.kernel.task_mut().stack = Stack::default();
        }
        if handler.has(libc::SA_RESETHAND) {
            self.kernel.signals.reset_handler(self.kernel.task().process, info.signal());
        }
        Ok(())
    }
}

const RED_ZONE: u64 = 128;
