//! For tests: the processor time of a computation, independent of other load on the machine.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Runs `work`, which must not take more processor time than `limit`. Meant for work that would take many times as
/// long if its time were not proportional to its size.
pub fn within<T>(limit: Duration, work: impl FnOnce() -> T) -> T {
    let before = cpu_time();
    let done = work();
    let took = cpu_time().saturating_sub(before);
    assert!(took <= limit, "it took {took:?}, and may take {limit:?}");
    done
}

/// The processor time of this thread so far.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}
