//! `seq-kv`: a sequentially consistent store. All callers observe the same sequence of states, each at its
//! own pace.

use std::collections::VecDeque;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use serde_json::Value;

use super::Request;
use crate::message::{Body, Party};

#[derive(Default)]
pub(super) struct Sequential {
    latest: SortedMap<String, Value>,
    /// The number of changes so far, which is also the version of the latest state.
    changes: u64,
    /// An undo log of the most recent changes: each key with its previous value.
    former: VecDeque<(String, Option<Value>)>,
    /// The version of the last state that each caller has seen.
    seen: SortedMap<Party, u64>,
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
        // An update must be applied to the latest state.
        let (answer, written) = request.apply(self.latest.get(&request.key));
        if let Some(value) = written {
            let former = self.latest.insert(request.key.clone(), value);
            self.former.push_back((request.key, former));
            self.changes += 1;
            if self.former.len() > OLD_STATES_MAX {
                self.former.pop_front();
            }
        }
        self.seen.insert(from, self.changes);
        answer
    }

    fn value_at(&self, key: &str, state: u64) -> Option<&Value> {
        let oldest = self.changes - self.former.len() as u64;
        let passed = usize::try_from(state - oldest).expect("the state is retained");
        match self.former.iter().skip(passed).find(|(changed, _)| changed == key) {
            Some((_, former)) => former.as_ref(),
            None => self.latest.get(key),
        }
    }
}

/// The number of old states to retain. Maelstrom uses the same number.
const OLD_STATES_MAX: usize = 31;
