//! Patches the busy loops of x86-64 that make no call, and whose state never repeats, so that
//! [`spinning`](crate::linux::scheduler::spinning) cannot park them.
//!
//! The loops of [`go`] yield. That changes a run, so they are patched at a moment that repeats. A
//! [`countdown`] only gets faster, so it is patched whenever the watchdog happens to find it.

mod countdown;
mod go;

use ovid_sorted::SortedMap;

use self::countdown::Countdown;

/// The patched loops of one process.
#[derive(Clone, Default)]
pub(crate) struct Loops {
    has_looked_for_go: bool,
    /// By the addresses of their `pause` instructions.
    countdowns: SortedMap<u64, Countdown>,
}
