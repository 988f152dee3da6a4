//! `signalfd`. The kernel's file is only a placeholder, since the kernel has none of the signals.

use std::cell::RefCell;
use std::rc::Rc;

use libc::POLLIN;

use super::transfers::{Transfer, total};
use super::{Action, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::{File, SignalFile};
use crate::linux::kernel::signals::Info;

impl Syscall<'_> {
    pub(super) fn open_signal_file(&mut self, mask_address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_work();
        let [mask] = self.call.tracee.read_words(mask_address)?;
        let Some(number @ 0..) = self.kernel.complete(self.call) else { return Ok(Action::Resume) };
        if let Some(File::Signals(signals)) =
            self.kernel.descriptors.emulated(self.call.process, number as i32)
        {
            signals.mask.set(mask);
        } else {
            let signals = SignalFile { mask: mask.into(), readers: RefCell::default() };
            self.kernel.descriptors.set(
                self.call.process,
                number as i32,
                Some(File::Signals(Rc::new(signals))),
            );
        }
        self.kernel.signals.note_signal_file(self.kernel.task().process);
        self.kernel.update_signal_files();
        Ok(Action::Resume)
    }

    /// Takes as many signals as fit.
    pub(super) fn read_signals(
        &mut self,
        transfer: &Transfer<'_>,
        signals: Rc<SignalFile>,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        let buffers = transfer.buffers()?;
        let count_max = total(&buffers) / INFO_BYTES;
        if count_max == 0 {
            return Err(Errno::INVAL);
        }
        let pending =
            std::iter::from_fn(|| self.kernel.signals.take(self.kernel.current, signals.mask.get()));
        let bytes: Vec<u8> = pending.take(count_max).flat_map(encode).flat_map(i32::to_ne_bytes).collect();
        if bytes.is_empty() {
            signals.readers.borrow_mut().remove(&transfer.call.process);
            let may_wait = self.descriptor(transfer.fd)?.is_blocking();
            return self.retry_when(File::Signals(signals), POLLIN, may_wait);
        }
        let mut rest = &bytes[..];
        for (address, length) in buffers {
            let part;
            (part, rest) = rest.split_at(rest.len().min(length as usize));
            if !part.is_empty() {
                transfer.call.tracee.write(address, part)?;
            }
        }
        Ok(Action::Return(bytes.len() as i64))
    }
}

/// Converts a `siginfo_t` to a `signalfd_siginfo`.
fn encode(Info(fields): Info) -> [i32; INFO_BYTES / 4] {
    let mut info = [0; INFO_BYTES / 4];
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
    info
}

const INFO_BYTES: usize = 128;
