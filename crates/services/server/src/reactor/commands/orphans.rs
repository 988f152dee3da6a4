//! Reaps the processes that become children of process 1, as in a container without an init.

use rustix::process::{WaitOptions, wait};
use rustix::thread::gettid;

/// Linux gives orphans to the main thread. The commands are children of other threads, and are left alone.
pub(in crate::reactor) fn reap() {
    const WNOTHREAD: WaitOptions = WaitOptions::from_bits_retain(0x2000_0000);
    if gettid().is_init() {
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG | WNOTHREAD) {}
    }
}
