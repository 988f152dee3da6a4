//! `lww-kv`: a store with two replicas that serve requests independently. Before each request, one replica
//! may merge the other's writes.

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use serde_json::Value;

use super::Request;
use crate::message::Body;

#[derive(Default)]
pub(super) struct Eventual {
    replicas: [Replica; 2],
}

#[derive(Default)]
struct Replica {
    /// A Lamport clock, greater than every timestamp that the replica has seen.
    clock: u64,
    values: SortedMap<String, (u64, Value)>,
    /// The keys written here since the other replica last merged from this one.
    unmerged: SortedSet<String>,
}

impl Eventual {
    pub(super) fn handle(&mut self, request: Request, rng: &mut Rng) -> Body {
        let [one, other] = &mut self.replicas;
        match rng.below(4) {
            0 => one.merge_from(other),
            1 => other.merge_from(one),
            _ => {}
        }
        let replica = &mut self.replicas[rng.index(2)];
        let (answer, written) = request.apply(replica.values.get(&request.key).map(|(_, value)| value));
        if let Some(value) = written {
            replica.unmerged.insert(request.key.clone());
            replica.values.insert(request.key, (replica.clock, value));
            replica.clock += 1;
        }
        answer
    }
}

impl Replica {
    fn merge_from(&mut self, other: &mut Self) {
        self.clock = self.clock.max(other.clock);
        for key in std::mem::take(&mut other.unmerged) {
            let (at, value) = &other.values[&key];
            // Break timestamp ties by value, so that the same write wins on both replicas.
            let text = value.to_string();
            let is_newer =
                self.values.get(&key).is_none_or(|(own_at, own)| (*own_at, own.to_string()) < (*at, text));
            if is_newer {
                self.values.insert(key, (*at, value.clone()));
            }
        }
    }
}
