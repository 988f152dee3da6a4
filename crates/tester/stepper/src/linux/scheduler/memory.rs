//! The limit on a program's memory. Touching a page needs no call, so its use is sampled in real time.

use std::time::Duration;

use crate::host::tracee::{Status, Tracee};
use crate::sys::coarse_now;

#[derive(Clone, Copy)]
pub(crate) struct MemoryLimit {
    bytes_max: Option<u64>,
    next_sample: Option<Duration>,
}

impl MemoryLimit {
    pub(crate) fn new(bytes_max: Option<u64>) -> Self {
        Self { bytes_max, next_sample: None }
    }

    pub(super) fn is_due(&mut self) -> bool {
        self.bytes_max.is_some()
            && *self.next_sample.get_or_insert_with(|| coarse_now() + INTERVAL) <= coarse_now()
    }

    /// The largest of these processes, if together they exceed the limit.
    pub(super) fn offender(&mut self, processes: impl Iterator<Item = Tracee>) -> Option<Tracee> {
        let bytes_max = self.bytes_max?;
        let now = coarse_now();
        let mut sizes: Vec<_> =
            processes.map(|it| (bytes(&it.status(), ["RssAnon:", "RssShmem:"]), it)).collect();
        let exceeds = |sizes: &[(u64, Tracee)]| sizes.iter().map(|it| it.0).sum::<u64>() > bytes_max;
        if exceeds(&sizes) {
            // That sum counts a shared page once for each process. The exact one is slow to get.
            for (size, process) in &mut sizes {
                let exact = bytes(&process.memory_status(), ["Pss_Anon:", "Pss_Shmem:"]);
                *size = if exact == 0 { *size } else { exact };
            }
        }
        self.next_sample = Some(now + INTERVAL.max(coarse_now().saturating_sub(now) * 20).min(INTERVAL_MAX));
        sizes.iter().max().filter(|_| exceeds(&sizes)).map(|&(_, process)| process)
    }
}

fn bytes(status: &Status, names: [&str; 2]) -> u64 {
    names.iter().map(|name| status.kilobytes(name) << 10).sum()
}

const INTERVAL: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
