//! The lines of Java, as far as the JVM interprets them.
//!
//! The stubs trap when a method runs for the first time. If its class is new and not the JDK's, the lines of
//! all its methods are marked.

use std::rc::Rc;

use libc::user_regs_struct;
use ovid_sorted::{SortedMap, SortedSet};

use super::stubs::{self, INDEX_MASK, MARKS, Position, Stubs};
use crate::coverage::{LineId, Run};
use crate::host::tracee::Tracee;
use crate::linux::races::places::hotspot::{HotSpot, Known, METHOD_IN_FRAME, Method};
use crate::linux::races::places::read_word;

#[derive(Clone)]
pub(super) struct JavaLines {
    jvm: Rc<HotSpot>,
    known: Known,
    stubs: Stubs,
    /// The classes that have been marked, by their pools of constants.
    classes: SortedSet<u64>,
    /// By the addresses of the bytecodes.
    marked: SortedMap<u64, LineId>,
    reached: Vec<(u64, LineId)>,
}

impl JavaLines {
    /// `None` until the JVM has its interpreter.
    pub(super) fn install(tracee: Tracee, jvm: Rc<HotSpot>) -> Option<Self> {
        // A method that has run has the value 1 in the table of marks, where it counts as no mark.
        #[rustfmt::skip]
        let test = [
            &[0x8b, 0x45, METHOD_IN_FRAME as u8, 0x25][..], &(INDEX_MASK as u32).to_le_bytes(), // mov eax, [rbp + ...]; and
            &[0x66, 0x83, 0xbc, 0x00], &(MARKS as u32).to_le_bytes(), &[0],                     // cmp word [2 * rax + MARKS], 0
        ].concat();
        let tables = jvm.tables(tracee).filter(|it| !it.is_empty())?;
        let stubs = Stubs::install(tracee, &tables, Position::Register(13), &test)?;
        Some(Self {
            jvm,
            known: Known::default(),
            stubs,
            classes: SortedSet::new(),
            marked: SortedMap::new(),
            reached: Vec::new(),
        })
    }

    /// Returns whether the trap is ours. The registers are then those with which the thread continues.
    pub(super) fn visit(&mut self, tracee: Tracee, registers: &mut user_regs_struct) -> bool {
        if self.stubs.leave(tracee, registers).is_none() {
            return false;
        }
        let (address, run) = (registers.r13, Run::current());
        let method = self.jvm.running_method(tracee, &mut self.known, registers).filter(Method::is_own);
        if let Some((method, run)) = method.zip(run.as_ref()).filter(|it| self.classes.insert(it.0.pool)) {
            self.add_class(tracee, &method, run);
        }
        if let Some(line) = self.marked.remove(&address) {
            run.inspect(|run| _ = run.reach(line));
            stubs::mark(tracee, address..address + 1, |_| false);
            self.reached.push((address, line));
        }
        if let Some(slot) = read_word(tracee, registers.rbp, METHOD_IN_FRAME).map(stubs::slot)
            && tracee.read(slot, 2).is_ok_and(|it| it == [0, 0])
        {
            let _ = tracee.write(slot, &[1, 0]);
        }
        true
    }

    pub(super) fn renew(&mut self, tracee: Tracee) {
        for (address, line) in self.reached.drain(..) {
            stubs::mark(tracee, address..address + 1, |_| true);
            self.marked.insert(address, line);
        }
    }

    fn add_class(&mut self, tracee: Tracee, running: &Method, run: &Run) {
        let Some(file) = self.jvm.source_path(tracee, running) else { return };
        for method in self.jvm.siblings(tracee, &mut self.known, running) {
            let (lines, mut table) = (self.jvm.lines(tracee, &method).unwrap_or_default(), run.table());
            for (offset, number) in lines {
                let address = method.code.start.wrapping_add(offset);
                let line = table.line(&file, number).filter(|&it| run.load(&mut table, it));
                self.marked.extend(line.filter(|_| method.code.contains(&address)).map(|it| (address, it)));
            }
            stubs::mark(tracee, method.code, |address| self.marked.contains_key(&address));
        }
    }
}
