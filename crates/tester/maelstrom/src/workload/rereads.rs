//! Schedules the reads with which `ovid test` looks for lost data: of every key after each fault, and of
//! every key at every node at the end.

use std::collections::VecDeque;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::{Finding, Validity, Verdict};

use super::Client;

#[derive(Default)]
pub(super) struct Rereads {
    /// The keys that may have been written.
    keys: SortedSet<u64>,
    /// The same keys, the least recently reread first.
    queue: VecDeque<u64>,
    /// The number of keys at the front of `queue` that have not been read since the last fault.
    due: usize,
    /// The keys whose read after a fault has failed.
    missed: SortedSet<u64>,
    /// The keys that each node has yet to be asked for at the end, and the number that it has returned.
    finals: SortedMap<u32, (VecDeque<u64>, usize)>,
    /// By the client's slot.
    pending: SortedMap<u32, Pending>,
    answered: u64,
}

enum Pending {
    AfterFault(Vec<u64>),
    Final(Vec<u64>),
}

impl Rereads {
    pub(super) fn note_write(&mut self, key: u64) {
        if self.keys.insert(key) {
            self.queue.push_back(key);
        }
    }

    pub(super) fn note_end_of_fault(&mut self) {
        self.due = self.queue.len();
        self.missed.clear();
    }

    /// Call this when any request ends. Returns up to `count` keys that the client should read next. Such a
    /// read follows only a successful ordinary request, so reads are not wasted on a server that is down, and
    /// at most double the load.
    pub(super) fn follow(&mut self, client: Client, is_ok: bool, count: usize) -> Option<Vec<u64>> {
        match self.pending.remove(&client.place) {
            Some(Pending::Final(keys)) => {
                let (unread, returned) = self.finals.entry(client.node).or_default();
                if is_ok {
                    *returned += keys.len();
                    self.answered += 1;
                } else {
                    unread.extend(keys);
                }
            }
            Some(Pending::AfterFault(keys)) => self.missed.extend(keys.into_iter().filter(|_| !is_ok)),
            None if is_ok => {
                let keys: Vec<u64> = std::iter::from_fn(|| self.next_due()).take(count).collect();
                if !keys.is_empty() {
                    self.pending.insert(client.place, Pending::AfterFault(keys.clone()));
                    return Some(keys);
                }
            }
            None => {}
        }
        None
    }

    /// Up to `count` keys for the client's next final read.
    pub(super) fn final_read(&mut self, client: Client, count: usize) -> Option<Vec<u64>> {
        let (unread, _) =
            self.finals.entry(client.node).or_insert_with(|| (self.keys.iter().copied().collect(), 0));
        let keys: Vec<u64> = unread.drain(..count.min(unread.len())).collect();
        (!keys.is_empty()).then(|| {
            self.pending.insert(client.place, Pending::Final(keys.clone()));
            keys
        })
    }

    pub(super) fn restart_final_reads(&mut self) {
        self.finals.clear();
    }

    /// The number of final reads that have succeeded.
    pub(super) fn progress(&self) -> u64 {
        self.answered
    }

    /// The first node that has not returned all keys at the end, and the number that it has not.
    pub(super) fn unread(&self, present: &[u32]) -> Option<(u32, usize)> {
        let unread =
            |node: &u32| self.keys.len() - self.finals.get(node).map_or(0, |(_, returned)| *returned);
        present.iter().map(|node| (*node, unread(node))).find(|&(_, count)| count > 0)
    }

    /// A history that lacks final reads is not valid.
    pub(super) fn check(&self, present: &[u32], verdict: &mut Verdict) {
        if let Some((node, count)) = self.unread(present).filter(|_| verdict.validity == Validity::Valid) {
            let what =
                format!("n{node} never answered the final reads of {count} of {} keys.", self.keys.len());
            verdict.add(Validity::Unknown, Finding { what, operations: Vec::new() });
        }
    }

    fn next_due(&mut self) -> Option<u64> {
        let Some(due) = self.due.checked_sub(1) else { return self.missed.pop_first() };
        self.due = due;
        self.queue.rotate_left(1);
        self.queue.back().copied()
    }
}
