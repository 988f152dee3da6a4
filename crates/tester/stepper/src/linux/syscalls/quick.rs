//! The stepper's part in the calls that the guest can also answer.

use std::cell::OnceCell;

use super::{Action, Call, Syscall};
use crate::files::PAGE;
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::ids::Ids;
use crate::linux::kernel::shared_words::SharedWords;
use crate::linux::kernel::signals::RESTART;
use crate::shared::clock::{FOREVER_NS, Layout, REALTIME, SECOND_NS};
use crate::shared::quick::{self, Memory};
use crate::shared::{Futex, Thread};

struct Remote<'a> {
    tracee: Tracee,
    ids: &'a Ids,
    words: &'a SharedWords,
    /// Where the futex of the call is in a shared mapping.
    word: OnceCell<Option<(u64, u64)>>,
}

impl Memory for Remote<'_> {
    fn read<const N: usize>(&self, address: u64) -> Result<[u64; N], Errno> {
        self.tracee.read_words(address)
    }

    fn read_u32(&self, address: u64) -> Result<u32, Errno> {
        self.tracee.read_u32(address)
    }

    fn write<const N: usize>(&self, address: u64, words: [u64; N]) -> Result<(), Errno> {
        self.tracee.write_words(address, &words)
    }

    /// Another process may have mapped the same word at a different address.
    fn is_awaited(&self, address: u64, waiter: &Thread) -> bool {
        let awaited = waiter.futex.get().address;
        if awaited % PAGE != address % PAGE {
            return false;
        }
        let word = *self.word.get_or_init(|| self.words.locate(self.tracee, address));
        let theirs = || self.words.locate(self.ids.real(waiter.process.get())?, awaited);
        word.is_some() && theirs() == word
    }
}

impl Syscall<'_> {
    pub(super) fn use_futex(&mut self, address: u64, operation: u64, value: u32) -> Result<Action, Errno> {
        if !quick::is_quick(self.call.number(), self.call.arguments()) {
            let command = operation as i32 & libc::FUTEX_CMD_MASK;
            return self.refuse(&format!("uses futex operation {command}"), libc::ENOSYS);
        }
        self.kernel.release_if_orphaned(self.call.tracee, Futex { address, value, bits: 0, operation });
        self.answer_quickly()
    }

    /// The code that the guest shares decodes the arguments.
    pub(super) fn answer_quickly(&self) -> Result<Action, Errno> {
        let arguments = self.call.arguments();
        assert!(quick::is_quick(self.call.number(), arguments));
        let memory = Remote {
            tracee: self.call.tracee,
            ids: &self.kernel.ids,
            words: &self.kernel.shared_words,
            word: OnceCell::new(),
        };
        Ok(self
            .kernel
            .shared
            .answer(self.call.number(), arguments, &memory)?
            .map_or(Action::Yield, Action::Return))
    }

    /// Handles `gettimeofday`, which programs rarely call without the vDSO.
    pub(super) fn read_calendar(&self, time: u64, zone: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        self.call
            .tracee
            .write_words(time, &Layout::Timeval.encode(self.kernel.shared.clock.read(REALTIME)?))?;
        self.call.tracee.write_words(zone, &[0]).map(|()| Action::Return(0))
    }

    /// The same for `time`.
    pub(super) fn read_seconds(&self, address: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        let seconds = self.kernel.shared.clock.read(REALTIME)? / SECOND_NS;
        self.call.tracee.write_words(address, &[seconds]).map(|()| Action::Return(seconds as i64))
    }
}

/// The result of a sleep or a wait on a futex that a signal ends.
pub(crate) fn interrupt_quick_wait(call: &Call, remaining_ns: Option<u64>) -> Errno {
    let remainder = match (call.number(), call.arguments()) {
        (libc::SYS_nanosleep, [_, remainder, ..]) => remainder,
        (libc::SYS_clock_nanosleep, [_, flags, _, remainder, ..]) if flags & 1 == 0 => remainder,
        (libc::SYS_clock_nanosleep, _) => 0,
        _ if remaining_ns.is_none() => return RESTART,
        _ => 0,
    };
    let time = Layout::Timespec.encode(remaining_ns.unwrap_or(FOREVER_NS));
    call.tracee.write_words(remainder, &time).err().unwrap_or(Errno::INTR)
}
