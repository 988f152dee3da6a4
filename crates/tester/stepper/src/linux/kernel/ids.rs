//! Process and thread ids. The program sees consecutive ones, and only its own processes exist for it.
//!
//! An id is used again only on a machine that [reuses ids](crate::Variation::reuses_ids).

use ovid_sorted::SortedMap;

use crate::host::ProcessIds;
use crate::host::call::Call;
use crate::host::tracee::{Errno, Tracee};

pub(crate) struct Ids {
    /// The id of each process, and the process of each id.
    shown: SortedMap<Tracee, i32>,
    real: SortedMap<i32, Tracee>,
    first: i32,
    next: i32,
    /// The thread whose call is being handled.
    caller: i32,
}

impl Ids {
    pub(crate) fn new(first: i32) -> Self {
        Self { shown: SortedMap::new(), real: SortedMap::new(), first, next: first, caller: first }
    }

    pub(crate) fn duplicate(&self, copies: &SortedMap<Tracee, Tracee>) -> Self {
        let shown = self.shown.iter().map(|(tracee, &id)| (copies[tracee], id)).collect();
        Self { shown, real: self.real.iter().map(|(&id, tracee)| (id, copies[tracee])).collect(), ..*self }
    }

    /// Returns the id of a new process, or of another thread of a known one. That is the next, unless one is
    /// `reused`.
    pub(crate) fn add(&mut self, tracee: Tracee, reused: Option<i32>) -> i32 {
        let id = reused.unwrap_or(self.next);
        self.next += i32::from(reused.is_none());
        self.shown.entry(tracee).or_insert(id);
        let owner = self.real.insert(id, tracee);
        assert!(owner.is_none(), "only a free id is used again");
        id
    }

    /// Those of the latest ids whose threads have ended. The first process keeps its id for good.
    pub(crate) fn latest_freed(&self) -> impl Iterator<Item = i32> {
        (self.first + 1..self.next).rev().take(LATEST_IDS).filter(|id| !self.real.contains_key(id))
    }

    pub(crate) fn remove(&mut self, id: i32) {
        let tracee = self.real.remove(&id).expect("an id is removed only once");
        if self.shown(tracee) == id {
            self.shown.remove(&tracee);
        }
    }

    pub(crate) fn set_caller(&mut self, id: i32) {
        self.caller = id;
    }

    /// The highest id so far.
    pub(crate) fn latest(&self) -> i32 {
        self.next - 1
    }

    pub(super) fn has_assigned(&self, id: i32) -> bool {
        (self.first..self.next).contains(&id)
    }

    /// Translates an argument in which 0 is special. The leader of a group stands for the whole group.
    pub(crate) fn real_argument(&self, argument: u64) -> Result<u64, Errno> {
        let id = (argument as i32).wrapping_abs();
        if id == 0 { Ok(0) } else { self.real(id).map(|it| it.0 as u64).ok_or(Errno(libc::ESRCH)) }
    }
}

impl ProcessIds for Ids {
    fn real(&self, id: i32) -> Option<Tracee> {
        self.real.get(&id).copied()
    }

    /// All other processes appear as init, or as 0 if the program is init itself.
    fn shown(&self, tracee: Tracee) -> i32 {
        self.shown.get(&tracee).copied().unwrap_or((self.first > 1).into())
    }

    fn caller(&self, _: &Call) -> i32 {
        self.caller
    }
}

pub(super) const INIT: i32 = 1;
const LATEST_IDS: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_outlives_its_threads_and_ids_are_not_reused() {
        let mut ids = Ids::new(10);
        assert_eq!([ids.add(Tracee(500), None), ids.add(Tracee(500), None)], [10, 11]);
        ids.remove(11);
        assert_eq!(ids.shown(Tracee(500)), 10);
        assert_eq!(ids.real_argument(11), Err(Errno(libc::ESRCH)));
        ids.remove(10);
        assert_eq!(ids.shown(Tracee(500)), 1);
        assert_eq!(ids.add(Tracee(500), None), 12);
    }
}
