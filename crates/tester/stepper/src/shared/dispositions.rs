//! The signal dispositions of the running process, which the stepper lends to the guest.
//!
//! Runtimes ask for all 64 when they start, and `posix_spawn` resets each of them in every child.
//!
//! **Invariant.** The stepper takes the changes back at the next stop, before it sends or delivers a signal.
//! Ignoring a signal discards its pending instances, so the guest leaves the call alone while any is pending.

use core::cell::Cell;

use super::quick::{Answer, Memory, UNBLOCKABLE};
use crate::errno::Errno;

#[repr(C)]
pub(crate) struct Dispositions {
    /// The set of signals whose actions have changed since the stepper has looked.
    pub(crate) changed: Cell<u64>,
    /// The kernel's `struct sigaction` for the signals from 1 to 64.
    pub(crate) actions: [Cell<[u64; 4]>; 64],
}

impl Dispositions {
    /// Handles `rt_sigaction`.
    pub(super) fn swap(&self, [signal, new, old, size, ..]: [u64; 6], memory: &impl Memory) -> Answer {
        let index = (signal as u32).wrapping_sub(1) as usize;
        let action = self.actions.get(index).filter(|_| size == 8).ok_or(Errno::INVAL)?;
        let before = action.get();
        if new != 0 {
            if UNBLOCKABLE & 1 << index != 0 {
                return Err(Errno::INVAL);
            }
            let [address, flags, restorer, mask] = memory.read(new)?;
            action.set([address, flags & KNOWN_FLAGS, restorer, mask & !UNBLOCKABLE]);
            self.changed.update(|set| set | 1 << index);
            // A bad pointer abandons the guest at the next line, and Linux keeps the new action even so.
            core::sync::atomic::compiler_fence(core::sync::atomic::Ordering::SeqCst);
        }
        memory.write(old, before).map(|()| Some(0))
    }
}

/// Linux clears the flags that it does not know.
const KNOWN_FLAGS: u64 = 0xdc00_0807;
