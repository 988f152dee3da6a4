//! The source lines that the runs of a search have reached.
//!
//! A line costs a stop only until an earlier run is known to have reached it. That depends on the machine's
//! speed, but the results do not: measuring changes no run, and a run is spared only what earlier ones count.

#![cfg_attr(
    not(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu", feature = "preemption")),
    expect(dead_code, reason = "nothing is measured")
)]

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ovid_sorted::{SortedMap, SortedSet};

/// What several runs have reached, on any threads. Clones share it.
#[derive(Clone)]
pub struct Coverage {
    table: Arc<Mutex<Table>>,
    is_thorough: bool,
}

/// One line of the user's code that has instructions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CoveredLine {
    /// As the program names it. It is relative if it is in the program's working directory, and for Java.
    pub file: Arc<str>,
    /// From 1.
    pub number: u32,
    /// The first run that has reached it.
    pub first_run: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Table {
    files: SortedMap<Arc<str>, SortedMap<u32, LineId>>,
    /// For each line, the first run that has loaded it, and the first that has reached it.
    firsts: Vec<(u64, u64)>,
    /// The probes of each compiled file, by its identity.
    pub(crate) probes: SortedMap<[u64; 5], Arc<[Probe]>>,
    omissions: SortedSet<&'static str>,
    /// The file and the number of each line.
    names: Vec<(Arc<str>, u32)>,
    /// See [`Coverage::with_line_log`].
    line_log: Option<Vec<LineId>>,
}

#[derive(Clone, Copy)]
pub(crate) struct LineId(u32);

/// An instruction that begins a part of a line.
#[derive(Clone, Copy)]
pub(crate) struct Probe {
    pub(crate) address: u64,
    pub(crate) first_byte: u8,
    pub(crate) line: LineId,
}

/// The run that a thread is measuring.
#[derive(Clone)]
pub(crate) struct Run {
    coverage: Coverage,
    number: u64,
}

thread_local!(static CURRENT: RefCell<Option<Run>> = const { RefCell::new(None) });

impl Coverage {
    /// Unless it `is_thorough`, it measures only compiled programs whose sources are still where they were
    /// built. Python and Java are slowed down in every run, and other programs are seldom the user's.
    pub fn new(is_thorough: bool) -> Self {
        Self { table: Arc::default(), is_thorough }
    }

    /// Measures all programs, and lists each line whenever a process reaches it for the first time since its
    /// start or since [`Stepper::renew_probes`](crate::Stepper::renew_probes).
    pub fn with_line_log() -> Self {
        let table = Table { line_log: Some(Vec::new()), ..Table::default() };
        Self { table: Arc::new(Mutex::new(table)), is_thorough: true }
    }

    /// The files and numbers of the lines that have been listed since the last call, in order.
    pub fn take_line_log(&self) -> Vec<(Arc<str>, u32)> {
        let mut table = self.lock();
        let line_log = table.line_log.as_mut().map_or_default(std::mem::take);
        line_log.into_iter().map(|LineId(id)| table.names[id as usize].clone()).collect()
    }

    /// Measures the programs that the calling thread starts during `work`, as the run with this number. A
    /// snapshot of them is measured too, but may be restored only for the same or a later run.
    pub fn measure<T>(&self, number: u64, work: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(Run { coverage: self.clone(), number }));
        let result = work();
        CURRENT.set(outer);
        result
    }

    /// The lines that the runs up to `last_run` have loaded, in order.
    pub fn lines(&self, last_run: u64) -> Vec<CoveredLine> {
        let (table, mut lines) = (self.lock(), Vec::new());
        for (file, numbers) in &table.files {
            for (&number, &LineId(id)) in numbers {
                let (loaded, reached) = table.firsts[id as usize];
                let first_run = (reached <= last_run).then_some(reached);
                lines.extend((loaded <= last_run).then(|| CoveredLine {
                    file: file.clone(),
                    number,
                    first_run,
                }));
            }
        }
        lines
    }

    /// A sentence about each kind of program that could not be measured.
    pub fn omissions(&self) -> Vec<&'static str> {
        self.lock().omissions.iter().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Run {
    pub(crate) fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub(crate) fn is_thorough(&self) -> bool {
        self.coverage.is_thorough
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        self.coverage.lock()
    }

    /// Notes that a program has a line. Returns whether reaching it would be news.
    pub(crate) fn load(&self, table: &mut Table, LineId(id): LineId) -> bool {
        let (loaded, reached) = &mut table.firsts[id as usize];
        *loaded = self.number.min(*loaded);
        *reached > self.number || table.line_log.is_some()
    }

    /// Returns whether it is news.
    pub(crate) fn reach(&self, LineId(id): LineId) -> bool {
        let mut table = self.table();
        if let Some(line_log) = &mut table.line_log {
            line_log.push(LineId(id));
            return true;
        }
        let reached = &mut table.firsts[id as usize].1;
        std::mem::replace(reached, self.number.min(*reached)) > self.number
    }

    pub(crate) fn omit(&self, why: &'static str) {
        self.table().omissions.insert(why);
    }
}

impl Table {
    /// `None` once there are too many.
    pub(crate) fn line(&mut self, file: &str, number: u32) -> Option<LineId> {
        if let Some(&known) = self.files.get(file).and_then(|it| it.get(&number)) {
            return Some(known);
        }
        let Some(id) = u32::try_from(self.firsts.len()).ok().filter(|&it| it < LINES_MAX).map(LineId) else {
            self.omissions.insert("Only the first million lines are measured.");
            return None;
        };
        self.firsts.push((u64::MAX, u64::MAX));
        let file: Arc<str> = file.into();
        self.names.push((Arc::clone(&file), number));
        self.files.entry(file).or_default().insert(number, id);
        Some(id)
    }
}

const LINES_MAX: u32 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_in_which_runs_finish_changes_no_result() {
        let results = [[0, 1, 2], [2, 1, 0]].map(|order| {
            let coverage = Coverage::new(false);
            for number in order {
                let run = coverage.measure(number, Run::current).unwrap();
                // Each run loads one more line, and reaches all but its last.
                for line in 0..=u32::try_from(number).unwrap() {
                    let id = run.table().line("a.c", line + 1).unwrap();
                    let is_news = run.load(&mut run.table(), id);
                    if is_news && u64::from(line) < number {
                        run.reach(id);
                    }
                }
            }
            coverage.lines(1).iter().map(|it| (it.number, it.first_run)).collect::<Vec<_>>()
        });
        assert_eq!(results, [[(1, Some(1)), (2, None)]; 2]);
    }
}
