//! A store with two replicas that answer each for itself. With a request, one of them may learn what the other one knows.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::rng::Rng;
use serde_json::Value;

use super::Request;
use crate::message::Body;

#[derive(Default)]
pub(super) struct Eventual {
    replicas: [Replica; 2],
}

#[derive(Default)]
struct Replica {
    /// Lamport's: above every timestamp that the replica has seen.
    clock: u64,
    values: BTreeMap<String, (u64, Value)>,
    /// Keys that were written here since the other replica has last learned from this one.
    news: BTreeSet<String>,
}

impl Eventual {
    pub(super) fn handle(&mut self, request: Request, rng: &mut Rng) -> Body {
        let [one, other] = &mut self.replicas;
        match rng.below(4) {
            0 => one.learn_from(other),
            1 => other.learn_from(one),
            _ => {}
        }
        let replica = &mut self.replicas[rng.index(2)];
        let (answer, written) = request.apply(replica.values.get(&request.key).map(|(_, value)| value));
        if let Some(value) = written {
            replica.news.insert(request.key.clone());
            replica.values.insert(request.key, (replica.clock, value));
            replica.clock += 1;
        }
        answer
    }
}

impl Replica {
    fn learn_from(&mut self, other: &mut Self) {
        self.clock = self.clock.max(other.clock);
        for key in std::mem::take(&mut other.news) {
            let (at, value) = &other.values[&key];
            // Of two writes at one time, the same one has to win everywhere.
            let text = value.to_string();
            let is_newer =
                self.values.get(&key).is_none_or(|(own_at, own)| (*own_at, own.to_string()) < (*at, text));
            if is_newer {
                self.values.insert(key, (*at, value.clone()));
            }
        }
    }
}
