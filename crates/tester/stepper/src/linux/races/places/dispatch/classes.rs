//! Sets the counters of a whole Java class at the first trap in it.
//!
//! Most methods that a JVM runs belong to the JDK and have no places, but each would trap once to show that.
//!
//! **Invariant.** Distant bytecodes share counters, but a class of the JDK never silences one of the
//! program's own that has trapped.

use std::ops::Range;

use ovid_sorted::SortedSet;

use super::{COUNTERS, ENTRIES_MAX, INERT, JAVA_COUNTERS};
use crate::host::tracee::Tracee;
use crate::linux::races::places::hotspot::{HotSpot, Method};

#[derive(Clone, Default)]
pub(super) struct Classes {
    /// The program's own that have trapped, by their constant pools, and the blocks of their counters.
    own: SortedSet<u64>,
    guarded: SortedSet<u64>,
}

/// The bytecodes of a class, in order.
struct Class {
    methods: Vec<Range<u64>>,
    /// The indexes of all counters from the first bytecode to the last.
    counters: Range<u64>,
}

impl Classes {
    /// Call this for a new method of the program's own. The others of its class trap when they first run,
    /// even if their counters have been silenced.
    pub(super) fn guard(&mut self, jvm: &HotSpot, tracee: Tracee, method: &Method) {
        let first = method.code.start % JAVA_COUNTERS;
        self.guarded.extend(blocks(&(first..first + (method.code.end - method.code.start))));
        if self.own.len() < ENTRIES_MAX
            && self.own.insert(method.pool)
            && let Some(class) = Class::of(jvm, tracee, method)
        {
            self.guarded.extend(blocks(&class.counters));
            class.fill(tracee, 0);
        }
    }

    /// Makes the counters of a method's class inert, and returns whether that was possible.
    pub(super) fn silence(&self, jvm: &HotSpot, tracee: Tracee, method: &Method) -> bool {
        Class::of(jvm, tracee, method)
            .filter(|class| !blocks(&class.counters).any(|it| self.guarded.contains(&it)))
            .is_some_and(|class| class.fill(tracee, INERT))
    }
}

impl Class {
    fn of(jvm: &HotSpot, tracee: Tracee, method: &Method) -> Option<Self> {
        let methods = jvm.code_of_class(tracee, method)?;
        let (start, end) = (methods.first()?.start, methods.iter().map(|it| it.end).max()?);
        let counters = start % JAVA_COUNTERS..start % JAVA_COUNTERS + (end - start);
        (counters.end <= JAVA_COUNTERS).then_some(Self { methods, counters })
    }

    /// Leaves the counters between the methods as they are. Returns whether the others have been set.
    fn fill(&self, tracee: Tracee, value: u16) -> bool {
        let (address, start) = (COUNTERS + 2 * self.counters.start, self.methods[0].start);
        let length = 2 * (self.counters.end - self.counters.start) as usize;
        let Ok(mut bytes) = tracee.read(address, length) else { return false };
        for code in &self.methods {
            let indexes = (code.start - start) as usize..(code.end - start) as usize;
            bytes.as_chunks_mut().0[indexes].fill(value.to_le_bytes());
        }
        tracee.write(address, &bytes).is_ok()
    }
}

fn blocks(counters: &Range<u64>) -> Range<u64> {
    counters.start / BLOCK_COUNTERS..counters.end.div_ceil(BLOCK_COUNTERS)
}

const BLOCK_COUNTERS: u64 = 1024;
