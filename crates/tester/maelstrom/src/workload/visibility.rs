//! Checks that the writes of transactions become visible at all.
//!
//! The weaker isolation levels allow a read to be arbitrarily stale, so even nodes that store nothing or
//! never replicate satisfy them. To rule such nodes out, some transaction must read another transaction's
//! write, and that write must come from another node if there are several. If the run has no such read, the
//! clients send final reads after the recovery time. Replicas that have converged by then return the same
//! value for a key, so at least one of them returns a value that was written on another node.

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::{Finding, Operation, Outcome, Step, Validity, Verdict};
use serde_json::Value;

use super::Client;

#[derive(Default)]
pub(super) struct Visibility {
    /// The node that was asked to write each key and value.
    writers: SortedMap<(u64, u64), u32>,
    /// The keys with an acknowledged write.
    written: SortedSet<u64>,
    /// The nodes that were sent a request.
    nodes: SortedSet<u32>,
    seen: Seen,
    /// The node of each client that sends final reads, by slot, and the number of keys that it has read.
    final_readers: SortedMap<u32, (u32, usize)>,
}

/// The best evidence so far.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Seen {
    #[default]
    Nothing,
    /// A transaction read a write of another one on the same node.
    LocalWrite,
    RemoteWrite,
}

impl Visibility {
    pub(super) fn note_request(&mut self, client: Client, steps: &[Step]) {
        self.nodes.insert(client.node);
        if self.seen < Seen::RemoteWrite {
            self.writers.extend(steps.iter().filter_map(write).map(|write| (write, client.node)));
        }
    }

    pub(super) fn note_reply(&mut self, client: Client, steps: &[Step]) {
        if self.seen == Seen::RemoteWrite {
            return;
        }
        let own: SortedSet<(u64, u64)> = steps.iter().filter_map(write).collect();
        self.written.extend(own.iter().map(|(key, _)| key));
        for step in steps {
            let Step::Read { key, found } = step else { continue };
            let values = found.as_array().map_or(std::slice::from_ref(found), Vec::as_slice);
            let writes = values.iter().filter_map(Value::as_u64).map(|value| (*key, value));
            for node in
                writes.filter(|write| !own.contains(write)).filter_map(|write| self.writers.get(&write))
            {
                self.seen =
                    self.seen.max(if *node == client.node { Seen::LocalWrite } else { Seen::RemoteWrite });
            }
        }
        if let Some((_, read)) = self.final_readers.get_mut(&client.place) {
            *read += steps.len();
        }
    }

    /// Whether writes were acknowledged, but no read has shown yet that they are stored and replicated.
    pub(super) fn is_in_doubt(&self) -> bool {
        let needed = if self.nodes.len() > 1 { Seen::RemoteWrite } else { Seen::LocalWrite };
        !self.written.is_empty() && self.seen < needed
    }

    /// The client's next final read. All clients read the same keys, an evenly spaced sample of the written
    /// ones.
    pub(super) fn final_read(&mut self, client: Client, steps_max: u64) -> Option<Vec<Step>> {
        if !self.is_in_doubt() {
            return None;
        }
        let (_, read) = *self.final_readers.entry(client.place).or_insert((client.node, 0));
        let keys = self.final_keys().skip(read).zip(0..steps_max);
        let steps: Vec<Step> = keys.map(|(key, _)| Step::Read { key, found: Value::Null }).collect();
        (!steps.is_empty()).then_some(steps)
    }

    fn final_keys(&self) -> impl Iterator<Item = u64> {
        self.written.iter().copied().step_by(self.written.len().div_ceil(FINAL_KEYS_MAX).max(1))
    }

    /// Downgrades a valid verdict if no read has shown that writes are stored and replicated.
    pub(super) fn check(&self, history: &[Operation<Vec<Step>, Vec<Step>>], verdict: &mut Verdict) {
        if verdict.validity != Validity::Valid || !self.is_in_doubt() {
            return;
        }
        let keys = self.final_keys().count();
        let finished = self.final_readers.values().filter(|(_, read)| *read >= keys);
        let finished: SortedSet<u32> = finished.map(|(node, _)| *node).collect();
        let (whose, needed, fault) = match self.seen {
            Seen::Nothing => ("of another transaction", 1, "store"),
            Seen::LocalWrite | Seen::RemoteWrite => ("that another node had accepted", 2, "replicate"),
        };
        let what = format!("No transaction read a write {whose}");
        if finished.len() < needed {
            let what = format!("{what}, and the final reads were not answered.");
            return verdict.add(Validity::Unknown, Finding { what, operations: Vec::new() });
        }
        let is_ok = |index: &usize| matches!(history[*index].outcome, Outcome::Ok(_));
        let last_read = (0..history.len()).rfind(is_ok);
        let key = last_read.and_then(|read| match history[read].call.first()? {
            Step::Read { key, .. } => Some(*key),
            Step::Write { .. } | Step::Append { .. } => None,
        });
        let writes_key = |index: &usize| {
            history[*index].call.iter().filter_map(write).any(|(other, _)| Some(other) == key)
        };
        let last_writes = (0..history.len()).rev().filter(is_ok).filter(writes_key).take(3);
        verdict.validity = Validity::Invalid;
        verdict.findings.push(Finding {
            what: format!(
                "{what}, not even after the recovery time: the nodes do not {fault} writes. Maelstrom would \
                 accept this."
            ),
            operations: last_read.into_iter().chain(last_writes).collect(),
        });
    }
}

/// The key and value of a step that writes.
fn write(step: &Step) -> Option<(u64, u64)> {
    match step {
        Step::Write { key, value } | Step::Append { key, value } => Some((*key, *value)),
        Step::Read { .. } => None,
    }
}

/// The maximum number of keys that a client reads at the end.
const FINAL_KEYS_MAX: usize = 32;
