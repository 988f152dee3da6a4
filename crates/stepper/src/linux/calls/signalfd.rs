//! `signalfd`. A real one is readable only for the process that has the signal, so the stepper cannot poll
//! it.

use std::cell::RefCell;
use std::rc::Rc;

use libc::POLLIN;

use super::transfers::buffers;
use super::{Action, Call};
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::open_files::{File, SignalFile};

impl Stepper {
    pub(super) fn open_signal_file(&mut self, call: &Call) -> Result<Action, Errno> {
        self.charge_work(call);
        let [mask] = call.tracee.read_words(call.arguments()[1])?;
        let Some(number @ 0..) = self.complete(call) else { return Ok(Action::Resume) };
        if let Some(File::Signals(signals)) = self.emulated.get(call.process, number as i32) {
            signals.mask.set(mask);
        } else {
            let signals = SignalFile { mask: mask.into(), readers: RefCell::default() };
            self.emulated.set(call.process, number as i32, Some(File::Signals(Rc::new(signals))));
        }
        (self.uses_signal_files, self.may_have_signals) = (true, true);
        self.update_signal_files();
        Ok(Action::Resume)
    }

    pub(in crate::linux) fn update_signal_files(&self) {
        for process in self.processes().filter(|_| self.uses_signal_files) {
            for (_, file) in self.emulated.of(process) {
                let File::Signals(signals) = file else { continue };
                let mut threads = self.tasks.iter().filter(|task| task.process == process);
                if threads.any(|task| task.tracee.status().pending_signals() & signals.mask.get() != 0) {
                    signals.readers.borrow_mut().insert(process);
                } else {
                    signals.readers.borrow_mut().remove(&process);
                }
            }
        }
    }

    /// Takes one signal with `sigtimedwait`, and converts its `siginfo_t` to a `signalfd_siginfo`.
    pub(super) fn read_signal(&mut self, call: &Call, signals: Rc<SignalFile>) -> Result<Action, Errno> {
        self.charge_poll(call);
        let mask = signals.mask.get();
        let Some(&(buffer, INFO_BYTES..)) = buffers(call)?.first() else { return Err(Errno(libc::EINVAL)) };
        if call.tracee.status().pending_signals() & mask == 0 {
            signals.readers.borrow_mut().remove(&call.process);
            let may_wait = self.descriptor(call, call.arguments()[0] as i32)?.is_blocking();
            return self.retry_when(call, File::Signals(signals), POLLIN, may_wait);
        }
        // The kernel reads the set and the timeout before it overwrites them.
        call.tracee.write_words(buffer, &[mask, 0, 0])?;
        call.replace(libc::SYS_rt_sigtimedwait, [buffer, buffer, buffer + 8, 8, 0, 0]);
        let Some(result) = self.complete(call) else { return Ok(Action::GONE) };
        if result > 0 {
            self.ids.translate_stored_signal(call.tracee, buffer);
            let bytes = call.tracee.read(buffer, 32).unwrap_or_default();
            let field =
                |index: usize| bytes.as_chunks().0.get(index).map_or(0, |&word| u32::from_ne_bytes(word));
            let mut info = [0; INFO_BYTES as usize / 4];
            // The number, errno and code; then the sender and its user, or a timer and its overrun.
            info[..3].copy_from_slice(&[field(0), field(1), field(2)]);
            let [sender, user] = if field(2) as i32 == libc::SI_TIMER { [6, 8] } else { [3, 4] };
            (info[sender], info[user]) = (field(4), field(5));
            if result == i64::from(libc::SIGCHLD) {
                info[10] = field(6);
            } else {
                info[11..14].copy_from_slice(&[field(6), field(6), field(7)]);
            }
            let _ = call.tracee.write(buffer, info.map(u32::to_ne_bytes).as_flattened());
        }
        call.finish(if result > 0 { INFO_BYTES as i64 } else { result });
        self.update_signal_files();
        Ok(Action::Resume)
    }
}

const INFO_BYTES: u64 = 128;
