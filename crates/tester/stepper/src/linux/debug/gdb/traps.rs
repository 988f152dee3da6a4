//! Breakpoints and debug registers in a process.
//!
//! **Invariant.** GDB's breakpoints are in memory only while the process runs. So no fork or snapshot
//! inherits one, and the stepper's own breakpoints come and go as they do without GDB.

use ovid_sorted::SortedSet;

use super::machine;
use super::position::Watch;
use crate::host::call;
use crate::host::tracee::Tracee;
use crate::linux::kernel::arch::BREAKPOINT;

/// Breakpoints, with the code that they replace.
pub(super) struct Inserted(Vec<(u64, Vec<u8>)>);

/// What is known about one process until it executes another program.
#[derive(Default)]
pub(super) struct Traps {
    /// The addresses of breakpoints that were found to be in code.
    in_code: SortedSet<u64>,
    watches: Vec<Watch>,
}

impl Inserted {
    /// Leaves out the addresses that already have a breakpoint.
    pub(super) fn at(tracee: Tracee, addresses: impl IntoIterator<Item = u64>) -> Self {
        let insert = |address| {
            let code = tracee.read(address, BREAKPOINT.0.len()).ok().filter(|it| it != BREAKPOINT.0)?;
            tracee.patch(address, BREAKPOINT.0).ok().map(|()| (address, code))
        };
        Self(addresses.into_iter().filter_map(insert).collect())
    }

    pub(super) fn remove(&self, tracee: Tracee) {
        for (address, code) in &self.0 {
            replace(tracee, *address, BREAKPOINT.0, code);
        }
    }

    /// If the thread has trapped at one of them, moves it back to that instruction and returns true.
    pub(super) fn rewind(&self, tracee: Tracee) -> bool {
        let Some(mut registers) = tracee.registers() else { return false };
        let pc = call::pc(&mut registers);
        *pc = pc.wrapping_sub(BREAKPOINT.1);
        self.0.iter().any(|(address, _)| address == pc) && tracee.set_registers(&registers)
    }
}

impl Traps {
    /// After a restart and in a replay, a library's addresses can hold data until it is loaded.
    pub(super) fn select_code(&mut self, tracee: Tracee, addresses: &SortedSet<u64>) -> Vec<u64> {
        self.in_code.retain(|it| addresses.contains(it));
        if self.in_code.len() < addresses.len() {
            for mapping in tracee.mappings().into_iter().filter(|it| it.access & libc::PROT_EXEC != 0) {
                self.in_code.extend(addresses.range(mapping.range));
            }
        }
        self.in_code.iter().copied().collect()
    }

    pub(super) fn watch(&mut self, tracee: Tracee, watches: Vec<Watch>) {
        if watches != self.watches && !machine::set_watches(tracee, &watches) {
            log::warn!("gdb: the kernel has refused a watchpoint");
        }
        self.watches = watches;
    }

    /// The watches that have caused the current trap.
    pub(super) fn take_hits(&self, tracee: Tracee) -> SortedSet<Watch> {
        let hits = if self.watches.is_empty() { 0 } else { machine::take_hits(tracee) };
        self.watches
            .iter()
            .enumerate()
            .filter(|(index, _)| hits >> index & 1 != 0)
            .map(|(_, &it)| it)
            .collect()
    }
}

pub(super) fn is_breakpoint(tracee: Tracee, address: u64) -> bool {
    tracee.read(address, BREAKPOINT.0.len()).is_ok_and(|code| code == BREAKPOINT.0)
}

/// Changes code, unless the program has changed or unmapped it.
pub(super) fn replace(tracee: Tracee, address: u64, old: &[u8], new: &[u8]) {
    if tracee.read(address, old.len()).is_ok_and(|code| code == old) {
        let _ = tracee.patch(address, new);
    }
}

pub(super) const WATCHES_MAX: usize = 4;
