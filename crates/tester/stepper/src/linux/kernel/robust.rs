//! Marks the robust mutexes of a thread that dies, as `set_robust_list(2)` describes.
//!
//! The kernel cannot do that: it knows one thread per process, and the mutexes hold virtual ids.

use libc::{FUTEX_OWNER_DIED, FUTEX_TID_MASK, FUTEX_WAITERS};

use crate::host::tracee::{Errno, Tracee};

/// `head` is the address of the thread's list, or 0. As in Linux, a bad pointer only ends the walk.
pub(crate) fn release(tracee: Tracee, head: u64, owner: i32) {
    if head != 0 && walk(tracee, head, owner).is_err() {
        log::debug!("stepper: list of robust mutexes is damaged thread={owner}");
    }
}

fn walk(tracee: Tracee, head: u64, owner: i32) -> Result<(), Errno> {
    // `pending` is a mutex that the thread was about to add or remove. The lowest bit of a pointer is a flag.
    let [mut entry, offset, pending] = tracee.read_words(head)?;
    let mark = |entry: u64| {
        let address = (entry & !1).wrapping_add(offset);
        let word = tracee.read_u32(address)?;
        if word & FUTEX_TID_MASK != owner as u32 {
            return Ok(());
        }
        tracee.write(address, &(word & FUTEX_WAITERS | FUTEX_OWNER_DIED).to_ne_bytes())
    };
    for _ in 0..ENTRIES_MAX {
        if entry & !1 == head {
            break;
        }
        mark(entry)?;
        [entry] = tracee.read_words(entry & !1)?;
    }
    if pending != 0 {
        mark(pending)?;
    }
    Ok(())
}

pub(crate) const HEAD_BYTES: u64 = 24;
/// The program may have made a cycle.
const ENTRIES_MAX: usize = 2048;
