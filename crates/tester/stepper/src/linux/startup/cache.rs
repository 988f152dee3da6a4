//! The snapshots that one thread's steppers share, and what is known about each family of processes.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use ovid_sorted::SortedMap;

use super::Snapshot;
use super::inputs::Outset;

/// Snapshots of the starts of Python programs. They save time, and never change a run. A clone refers to the
/// same cache.
#[derive(Clone)]
pub struct StartupCache(Rc<RefCell<Contents>>);

struct Contents {
    bytes_max: u64,
    /// The one that was used last comes first.
    snapshots: VecDeque<Rc<Snapshot>>,
    families: SortedMap<u64, Family>,
    /// A recording spends some, and a use of a snapshot earns it back. A miss without a recording earns a
    /// little, so that a program whose starts never repeat is recorded only now and then.
    credit: u32,
}

#[derive(Clone, Default)]
pub(super) struct Family {
    /// The number of the candidate call at which the prelude ends, from 1. With 0, there is no prelude.
    pub(super) cut: Option<usize>,
    /// The addresses of the functions with which Python code reads a monotonic clock, once they are known.
    pub(super) clock_functions: Vec<u64>,
}

impl StartupCache {
    /// An empty cache, which drops the least recently used snapshots beyond `bytes_max` of memory.
    pub fn new(bytes_max: u64) -> Self {
        let (snapshots, families) = Default::default();
        Self(Rc::new(RefCell::new(Contents { bytes_max, snapshots, families, credit: CREDIT_MAX })))
    }

    /// The memory that its snapshots take.
    pub fn bytes(&self) -> u64 {
        self.0.borrow().snapshots.iter().map(|it| it.memory.bytes()).sum()
    }

    pub(super) fn has_room(&self) -> bool {
        self.0.borrow().bytes_max > 0
    }

    pub(super) fn candidates(&self, outset: &Outset) -> Vec<Rc<Snapshot>> {
        let matches = |other: &Outset| (other.family, &other.hash_seed) == (outset.family, &outset.hash_seed);
        self.0.borrow().snapshots.iter().filter(|it| matches(&it.outset)).take(TRIES_MAX).cloned().collect()
    }

    pub(super) fn note_use(&self, snapshot: &Rc<Snapshot>) {
        let mut contents = self.0.borrow_mut();
        contents.snapshots.retain(|other| !Rc::ptr_eq(other, snapshot));
        contents.snapshots.push_front(Rc::clone(snapshot));
        contents.credit = (contents.credit + RECORDING_PRICE).min(CREDIT_MAX);
    }

    /// What is known about a family, unless a recording is not worth its cost.
    pub(super) fn begin_recording(&self, key: u64) -> Option<Family> {
        let mut contents = self.0.borrow_mut();
        let family = contents.families.get(&key).cloned().unwrap_or_default();
        if family.cut == Some(0) || contents.credit < RECORDING_PRICE {
            contents.credit = (contents.credit + 1).min(CREDIT_MAX);
            return None;
        }
        contents.credit -= RECORDING_PRICE;
        Some(family)
    }

    pub(super) fn learn(&self, key: u64, family: Family) {
        let families = &mut self.0.borrow_mut().families;
        if families.len() >= FAMILIES_MAX {
            families.clear();
        }
        families.insert(key, family);
    }

    pub(super) fn insert(&self, snapshot: Rc<Snapshot>) {
        self.0.borrow_mut().snapshots.push_front(snapshot);
        while self.bytes() > self.0.borrow().bytes_max {
            self.0.borrow_mut().snapshots.pop_back();
        }
    }
}

const RECORDING_PRICE: u32 = 8;
const CREDIT_MAX: u32 = 32 * RECORDING_PRICE;
const FAMILIES_MAX: usize = 1024;
/// How many snapshots may be checked against the host's files at one start.
const TRIES_MAX: usize = 4;
