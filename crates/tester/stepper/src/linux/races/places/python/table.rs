//! Finds the table through which Python's interpreter jumps to each bytecode's handler.
//!
//! It has no dynamic symbol, so it is recognised by its shape: 256 addresses of code, of which many differ.
//! The handlers are labels in the interpreter's main function, or functions that end by calling the next one.

use std::ops::Range;

use ovid_sorted::{SortedMap, SortedSet};

use super::INTERPRETER;
use crate::host::tracee::Tracee;
use crate::linux::races::places::elf::Loaded;
use crate::linux::races::places::{STUB_MEMORY, Table, read_word};

/// At least 256 consecutive addresses of code. A table may be anywhere in them.
struct Run {
    start: u64,
    entries: Vec<u64>,
}

pub(super) fn find(tracee: Tracee, program: &Loaded) -> Option<Table> {
    if let Some(table) = redirected(tracee) {
        return Some(table);
    }
    let (main, mut all) = (program.export(INTERPRETER)?, Vec::new());
    for name in [".data.rel.ro", ".data", ".rodata"] {
        let runs = runs_in(tracee, program, name).unwrap_or_default();
        if let Some(table) = with_labels(&runs, &main) {
            return Some(table);
        }
        all.extend(runs);
    }
    all.iter().find_map(|run| with_functions(tracee, run, &main))
}

/// The table, if it leads to the stubs of [`coverage`](crate::linux::races::places::coverage).
fn redirected(tracee: Tracee) -> Option<Table> {
    let address = read_word(tracee, STUB_MEMORY.start, 0)?;
    Some((address, tracee.read_words(address).ok()?))
}

fn runs_in(tracee: Tracee, program: &Loaded, name: &str) -> Option<Vec<Run>> {
    let (section, code) = (program.section(name)?, program.code_sections());
    let mut start = section.start.checked_next_multiple_of(16)?;
    let bytes = tracee.read(start, section.end.checked_sub(start)?.min(1 << 24) as usize).ok()?;
    let is_code = |word: &[u8; 8]| code.iter().any(|it| it.contains(&u64::from_le_bytes(*word)));
    let mut runs = Vec::new();
    for words in bytes.as_chunks().0.split(|word| !is_code(word)) {
        if words.len() >= 256 {
            runs.push(Run { start, entries: words.iter().copied().map(u64::from_le_bytes).collect() });
        }
        start += 8 * (words.len() as u64 + 1);
    }
    Some(runs)
}

/// Most handlers are in the main function. The compiler may have moved the others away as cold.
fn with_labels(runs: &[Run], main: &Range<u64>) -> Option<Table> {
    let count = |(_, entries): &Table| distinct(entries.iter().filter(|it| main.contains(it)));
    runs.iter().flat_map(Run::tables).max_by_key(count).filter(|table| count(table) >= HANDLERS_MIN)
}

/// Libraries such as SQLite have arrays of functions too. But these handlers use the address of their own
/// table, or get it from the main function.
fn with_functions(tracee: Tracee, run: &Run, main: &Range<u64>) -> Option<Table> {
    let mut users = SortedMap::<u64, usize>::new();
    for &handler in SortedSet::from_iter(&run.entries).into_iter().take(FUNCTIONS_MAX) {
        for address in run.mentioned_in(tracee, handler..handler + HANDLER_BYTES) {
            *users.entry(address).or_default() += 1;
        }
    }
    let from_main = run.mentioned_in(tracee, main.start..main.end.min(main.start + MAIN_BYTES_MAX));
    run.tables().find(|(address, entries)| {
        (from_main.contains(address) || users.get(address).is_some_and(|&count| count >= USERS_MIN))
            && distinct(entries) >= HANDLERS_MIN
    })
}

impl Run {
    /// An array of this size is aligned to 16 bytes or more.
    fn tables(&self) -> impl Iterator<Item = Table> {
        let windows = (self.start..).step_by(8).zip(self.entries.array_windows().copied());
        windows.filter(|(address, _)| address.is_multiple_of(16))
    }

    /// The addresses in the run that some code seems to use. An instruction has one in four bytes, either as
    /// it is or relative to the next instruction.
    fn mentioned_in(&self, tracee: Tracee, code: Range<u64>) -> SortedSet<u64> {
        let bytes = tracee.read(code.start, (code.end - code.start) as usize).unwrap_or_default();
        let operands = (code.start + 4..).zip(bytes.array_windows().copied().map(i32::from_le_bytes));
        let addresses =
            operands.flat_map(|(next, operand)| [0, next].map(|it| it.wrapping_add_signed(operand.into())));
        let own = self.start..self.start + 8 * self.entries.len() as u64;
        addresses.filter(|it| own.contains(it)).collect()
    }
}

fn distinct<'a>(entries: impl IntoIterator<Item = &'a u64>) -> usize {
    SortedSet::from_iter(entries).len()
}

const HANDLERS_MIN: usize = 60;
/// So many handlers are short enough to reach their jump within the bytes that are read.
const USERS_MIN: usize = 20;
const HANDLER_BYTES: u64 = 256;
const MAIN_BYTES_MAX: u64 = 4096;
const FUNCTIONS_MAX: usize = 2000;
