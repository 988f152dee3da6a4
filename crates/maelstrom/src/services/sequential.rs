//! A store in which each party goes through the same states in the same order, at a pace of its own.

use std::collections::{BTreeMap, VecDeque};

use ovid_agent::rng::Rng;
use serde_json::Value;

use super::Request;
use crate::message::{Body, Party};

#[derive(Default)]
pub(super) struct Sequential {
    latest: BTreeMap<String, Value>,
    /// The number of changes so far, which is the number of the latest state.
    changes: u64,
    /// The latest changes: the key, and its value before.
    former: VecDeque<(String, Option<Value>)>,
    /// The last state that each party has seen.
    seen: BTreeMap<Party, u64>,
}

impl Sequential {
    pub(super) fn handle(&mut self, from: Party, request: Request, rng: &mut Rng) -> Body {
        let oldest = self.changes - self.former.len() as u64;
        let seen = self.seen.get(&from).copied().unwrap_or(0).max(oldest);
        let shown = rng.between(seen..=self.changes);
        let value = self.value_at(&request.key, shown);
        let (answer, written) = request.apply(value);
        if written.is_none() || written.as_ref() == value {
            self.seen.insert(from, shown);
            return answer;
        }
        // Only the latest state can be followed by another one.
        let (answer, written) = request.apply(self.latest.get(&request.key));
        if let Some(value) = written {
            let former = self.latest.insert(request.key.clone(), value);
            self.former.push_back((request.key, former));
            self.changes += 1;
            if self.former.len() > FORMER_MAX {
                self.former.pop_front();
            }
        }
        self.seen.insert(from, self.changes);
        answer
    }

    fn value_at(&self, key: &str, state: u64) -> Option<&Value> {
        let oldest = self.changes - self.former.len() as u64;
        let passed = usize::try_from(state - oldest).expect("a state that is kept");
        match self.former.iter().skip(passed).find(|(changed, _)| changed == key) {
            Some((_, former)) => former.as_ref(),
            None => self.latest.get(key),
        }
    }
}

/// As many as Maelstrom keeps.
const FORMER_MAX: usize = 31;
