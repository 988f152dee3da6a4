//! `signalfd`. The kernel's file is only a placeholder, since the kernel has none of the signals.

use std::cell::RefCell;
use std::rc::Rc;

use libc::POLLIN;

use super::transfers::Transfer;
use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::Stepper;
use crate::linux::open_files::{File, SignalFile};
use crate::linux::signals::Info;

impl Stepper {
    pub(super) fn open_signal_file(&mut self, call: &Call, mask_address: u64) -> Result<Action, Errno> {
        self.shared.charge_work();
        let [mask] = call.tracee.read_words(mask_address)?;
        let Some(number @ 0..) = self.complete(call) else { return Ok(Action::Resume) };
        if let Some(File::Signals(signals)) = self.descriptors.emulated(call.process, number as i32) {
            signals.mask.set(mask);
        } else {
            let signals = SignalFile { mask: mask.into(), readers: RefCell::default() };
            self.descriptors.set(call.process, number as i32, Some(File::Signals(Rc::new(signals))));
        }
        self.signals.note_signal_file();
        self.update_signal_files();
        Ok(Action::Resume)
    }

    pub(in crate::linux) fn update_signal_files(&self) {
        if !self.signals.uses_signal_files() {
            return;
        }
        for process in self.processes.tracees() {
            for (_, file) in self.descriptors.of(process) {
                let File::Signals(signals) = file else { continue };
                if self
                    .slots_of(self.ids.shown(process))
                    .any(|slot| self.signals.pending(slot) & signals.mask.get() != 0)
                {
                    signals.readers.borrow_mut().insert(process);
                } else {
                    signals.readers.borrow_mut().remove(&process);
                }
            }
        }
    }

    /// Takes one signal, and converts its `siginfo_t` to a `signalfd_siginfo`.
    pub(super) fn read_signal(
        &mut self,
        transfer: &Transfer<'_>,
        signals: Rc<SignalFile>,
    ) -> Result<Action, Errno> {
        self.shared.charge_poll();
        let Some(&(buffer, INFO_BYTES..)) = transfer.buffers()?.first() else {
            return Err(Errno(libc::EINVAL));
        };
        let Some(Info(fields)) = self.signals.take(self.current, signals.mask.get()) else {
            signals.readers.borrow_mut().remove(&transfer.call.process);
            let may_wait = self.descriptor(transfer.call, transfer.fd)?.is_blocking();
            return self.retry_when(transfer.call, File::Signals(signals), POLLIN, may_wait);
        };
        let mut info = [0; INFO_BYTES as usize / 4];
        // The number, errno and code; then the sender and its user, or a timer and its overrun.
        info[..3].copy_from_slice(&fields[..3]);
        let [sender, user] = if fields[2] == libc::SI_TIMER { [6, 8] } else { [3, 4] };
        info[sender] = fields[4];
        info[user] = fields[5];
        if fields[0] == libc::SIGCHLD {
            info[10] = fields[6];
        } else {
            info[11..14].copy_from_slice(&[fields[6], fields[6], fields[7]]);
        }
        transfer.call.tracee.write(buffer, info.map(i32::to_ne_bytes).as_flattened())?;
        Ok(Action::Return(INFO_BYTES as i64))
    }
}

const INFO_BYTES: u64 = 128;
