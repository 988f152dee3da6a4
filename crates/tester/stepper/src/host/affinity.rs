//! Keeps a stepper and its programs on one CPU. They take turns, which is several times faster there than
//! across two.

use std::cell::Cell;
use std::time::Duration;

use crate::sys;

#[derive(Clone, Copy)]
struct Pin {
    allowed: [u64; 16],
    cpu: usize,
    next_review: Duration,
}

thread_local! {
    static PIN: Cell<Option<Pin>> = const { Cell::new(None) };
}

/// Binds the calling thread and its programs to one CPU at a time. Threads that work in parallel should pass
/// consecutive numbers.
pub fn pin_thread(number: usize) {
    let allowed = PIN.get().map_or_else(sys::affinity, |pin| pin.allowed);
    let cpus: Vec<usize> =
        (0..64 * allowed.len()).filter(|cpu| allowed[cpu / 64] >> (cpu % 64) & 1 == 1).collect();
    if cpus.len() > 1 {
        pin(allowed, cpus[(number + std::process::id() as usize) % cpus.len()]);
    }
}

/// The CPU of a pinned thread. Now and then, the thread moves if another job uses that CPU while one is idle.
pub(crate) fn review() -> Option<usize> {
    let Pin { allowed, cpu, next_review } = PIN.get()?;
    if sys::coarse_now() < next_review {
        return Some(cpu);
    }
    // The kernel wakes a thread on its last CPU if that is idle, and otherwise looks for one that is.
    sys::set_affinity(0, allowed);
    #[expect(clippy::disallowed_methods, reason = "the choice of a CPU does not affect a run")]
    std::thread::sleep(Duration::from_micros(20));
    // SAFETY: the call takes no arguments.
    let cpu = usize::try_from(unsafe { libc::sched_getcpu() }).unwrap_or(cpu);
    pin(allowed, cpu);
    Some(cpu)
}

fn pin(allowed: [u64; 16], cpu: usize) {
    sys::set_affinity(0, std::array::from_fn(|word| u64::from(word == cpu / 64) << (cpu % 64)));
    PIN.set(Some(Pin { allowed, cpu, next_review: sys::coarse_now() + REVIEW_INTERVAL }));
}

const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
