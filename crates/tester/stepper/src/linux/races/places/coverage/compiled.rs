//! The probes in compiled code.

use std::path::Path;
use std::sync::Arc;

use crate::coverage::{Probe, Run};
use crate::host::tracee::Tracee;
use crate::linux::races::places::executable::Mapped;
use crate::linux::races::places::sources;
use crate::linux::races::places::text::{Change, Site};

/// Those of one file.
#[derive(Clone)]
pub(super) struct Lines {
    /// In the order of their addresses, which are the file's.
    probes: Arc<[Probe]>,
    bias: u64,
}

impl Lines {
    /// `None` if no earlier run has left any of the file's lines to be reached.
    pub(super) fn plant(tracee: Tracee, Mapped { file, bias }: &Mapped, run: &Run) -> Option<Self> {
        if file.is_inspected() {
            run.omit("A program that reads its own code is not measured.");
            return None;
        }
        // Other threads wait, instead of reading the same file.
        let mut table = run.table();
        if !table.probes.contains_key(&file.identity) {
            let mut probes = Vec::new();
            let is_wanted = |path: &str| run.is_thorough() || Path::new(path).exists();
            sources::for_each_line(file, &is_wanted, |(address, first_byte), path, number| {
                probes.extend(table.line(path, number).map(|line| Probe { address, first_byte, line }));
            });
            probes.sort_by_key(|it| it.address);
            probes.dedup_by_key(|it| it.address);
            table.probes.insert(file.identity, probes.into());
        }
        let probes = Arc::clone(&table.probes[&file.identity]);
        let wanted = probes.iter().filter(|it| run.load(&mut table, it.line));
        let sites: Vec<_> = wanted.map(|it| (it.address.wrapping_add(*bias), it.first_byte)).collect();
        drop(table);
        Change::Probe.make_all(tracee, &sites);
        (!sites.is_empty()).then_some(Self { probes, bias: *bias })
    }

    /// Returns whether an invalid instruction was one of the probes.
    pub(super) fn visit(&self, tracee: Tracee, address: u64) -> bool {
        let found = self.probes.binary_search_by_key(&address.wrapping_sub(self.bias), |it| it.address);
        let Some(index) = found.ok().filter(|&it| Change::Unprobe.make(tracee, self.site(&self.probes[it])))
        else {
            return false;
        };
        if let Some(run) = Run::current().filter(|run| !run.reach(self.probes[index].line)) {
            // Another host has been here, or another run from the same snapshot, so more probes are stale.
            let near = &self.probes[index.saturating_sub(SWEPT)..self.probes.len().min(index + SWEPT)];
            let mut table = run.table();
            let stale: Vec<_> =
                near.iter().filter(|it| !run.load(&mut table, it.line)).map(|it| self.site(it)).collect();
            drop(table);
            Change::Unprobe.make_all(tracee, &stale);
        }
        true
    }

    pub(super) fn renew(&self, tracee: Tracee) {
        Change::Probe.make_all(tracee, &self.probes.iter().map(|it| self.site(it)).collect::<Vec<_>>());
    }

    fn site(&self, probe: &Probe) -> Site {
        (probe.address.wrapping_add(self.bias), probe.first_byte)
    }
}

const SWEPT: usize = 128;
