//! The loop that applies a fault schedule to processes (the nemesis, in Jepsen's terms).

use std::fmt::Display;
use std::thread;
use std::time::{Duration, Instant};

use ovid_agent::sorted::SortedMap;

use super::Progress;
use super::faults::FaultKind;

/// When a step is due.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// This long after the start of the schedule.
    At(Duration),
    /// This long after the previous step has finished.
    After(Duration),
}

/// The injection or the repair of a fault.
pub(super) struct Step<F> {
    pub(super) due: Due,
    /// The kind under which the fault is counted, if any.
    kind: Option<FaultKind>,
    fault: F,
    is_repair: bool,
}

/// The two steps of a fault: its injection and its repair.
pub(super) fn steps<F: Clone>(
    kind: impl Into<Option<FaultKind>>,
    fault: &F,
    from: Due,
    until: Due,
) -> [Step<F>; 2] {
    let kind = kind.into();
    [(from, false), (until, true)].map(|(due, is_repair)| Step { due, kind, fault: fault.clone(), is_repair })
}

/// Processes that faults can be injected into.
pub(super) trait Injector {
    type Fault: Display;

    fn inject(&mut self, fault: &Self::Fault) -> anyhow::Result<()>;

    fn repair(&mut self, fault: &Self::Fault) -> anyhow::Result<()>;

    /// Fails if a process has exited on its own.
    fn check_processes(&self) -> anyhow::Result<()>;

    /// Applies the steps in order, and counts the faults of each kind.
    ///
    /// No fault is injected after `limit` or once `is_cancelled` returns true. On cancellation, an active
    /// fault is also repaired immediately. In both cases the remaining steps are dropped, so a fault that
    /// overlaps another might never be repaired. Use `limit` and cancellation only with schedules whose
    /// faults do not overlap.
    fn apply(
        &mut self,
        steps: impl IntoIterator<Item = Step<Self::Fault>>,
        limit: Duration,
        is_cancelled: impl Fn() -> bool,
        progress: &Progress<'_>,
    ) -> anyhow::Result<SortedMap<FaultKind, u64>> {
        let (begun, mut counts) = (Instant::now(), SortedMap::new());
        for Step { due, kind, fault, is_repair } in steps {
            let at = match due {
                Due::At(at) => at,
                Due::After(pause) => begun.elapsed() + pause,
            };
            let at = if is_repair { at } else { at.min(limit) };
            self.check_processes()?;
            while begun.elapsed() < at && !is_cancelled() {
                thread::sleep(at.saturating_sub(begun.elapsed()).min(CHECK_INTERVAL));
                self.check_processes()?;
            }
            if is_repair {
                self.repair(&fault)?;
            } else if begun.elapsed() >= limit || is_cancelled() {
                break;
            } else {
                progress(begun.elapsed(), &fault.to_string());
                if let Some(kind) = kind {
                    *counts.entry(kind).or_default() += 1;
                }
                self.inject(&fault)?;
            }
        }
        Ok(counts)
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// A fake injector that counts the unrepaired faults.
    impl Injector for &Cell<u32> {
        type Fault = u8;

        fn inject(&mut self, _: &u8) -> anyhow::Result<()> {
            self.set(self.get() + 1);
            Ok(())
        }

        fn repair(&mut self, _: &u8) -> anyhow::Result<()> {
            self.set(self.get() - 1);
            Ok(())
        }

        fn check_processes(&self) -> anyhow::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn cancelling_repairs_the_current_fault_and_drops_the_others() {
        let (active, long) = (Cell::new(0), Duration::from_secs(30));
        let schedule =
            [1, 2].map(|fault| steps(FaultKind::Kill, &fault, Due::After(Duration::ZERO), Due::After(long)));
        let (begun, was_injected) = (Instant::now(), Cell::new(false));
        let is_cancelled = || {
            was_injected.set(was_injected.get() || active.get() > 0);
            was_injected.get()
        };
        let counts = (&active).apply(schedule.into_iter().flatten(), Duration::MAX, is_cancelled, &|_, _| {});
        assert_eq!((counts.unwrap(), active.get()), ([(FaultKind::Kill, 1)].into(), 0));
        assert!(begun.elapsed() < long);
    }
}
