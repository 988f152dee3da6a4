//! A test helper that limits a computation's CPU time. Unlike elapsed time, CPU time does not depend on other
//! load on the machine.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Runs `work`, and panics if it uses more CPU time than `limit`. Use it to catch superlinear running time:
/// choose an input so large that a superlinear algorithm would far exceed the limit.
pub fn within<T>(limit: Duration, work: impl FnOnce() -> T) -> T {
    let before = cpu_time();
    let done = work();
    let took = cpu_time().saturating_sub(before);
    assert!(took <= limit, "used {took:?} of CPU time, but the limit is {limit:?}");
    done
}

/// Returns the CPU time that this thread has used.
#[doc(hidden)]
pub fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
