//! The `lin-kv` workload: clients read, write and compare-and-swap registers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::rng::Rng;
use serde_json::{Value, json};

use super::{Answered, Client, Workload, field};
use crate::checkers;
use crate::codes::Code;
use crate::history::{Operation, RegisterAnswer, RegisterCall, Verdict};
use crate::message::{Body, body};

/// The clients are divided into groups, each of which has two clients per node and uses its own key. Half of
/// a group's clients read, and the other half write.
pub struct LinKv {
    node_count: u32,
    request_timeout: Duration,
    /// The key of each group, and the clients that have used that key.
    groups: BTreeMap<u32, (u64, BTreeSet<u32>)>,
    next_key: u64,
    search_limit: u64,
}

impl LinKv {
    /// `latency` is the mean latency between nodes.
    pub fn new(node_count: u32, latency: Duration) -> Self {
        let request_timeout = (latency * 10).max(Duration::from_secs(1));
        Self {
            node_count,
            request_timeout,
            groups: BTreeMap::new(),
            next_key: 0,
            search_limit: checkers::SEARCH_LIMIT,
        }
    }

    /// Sets the limit on the steps of the checker's search.
    #[must_use]
    pub fn with_search_limit(self, search_limit: u64) -> Self {
        Self { search_limit, ..self }
    }

    fn key(&mut self, client: Client) -> u64 {
        let group = self.groups.entry(client.place / (2 * self.node_count)).or_default();
        // A request whose outcome is unknown may still take effect at any time, and a few such requests make
        // a key useless for checking. Each of them causes its client to be replaced, so the group moves to a
        // new key once too many clients have used the current one.
        let is_full = group.1.len() >= CLIENTS_PER_KEY.max(2 * self.node_count as usize);
        if group.1.is_empty() || is_full && !group.1.contains(&client.name) {
            *group = (self.next_key, BTreeSet::new());
            self.next_key += 1;
        }
        group.1.insert(client.name);
        group.0
    }
}

impl Workload for LinKv {
    type Call = RegisterCall;
    type Answer = RegisterAnswer;

    fn call(&mut self, client: Client, rng: &mut Rng) -> Option<RegisterCall> {
        let key = self.key(client);
        let mut value = || i64::try_from(rng.below(5)).expect("below 5");
        let (from, to) = (value(), value());
        Some(if client.place % (2 * self.node_count) < self.node_count {
            RegisterCall::Read { key }
        } else if rng.below(3) == 0 {
            RegisterCall::Write { key, value: to }
        } else {
            RegisterCall::Cas { key, from, to }
        })
    }

    fn body(&self, call: &RegisterCall) -> Body {
        body(match call {
            RegisterCall::Read { key } => json!({"type": "read", "key": key}),
            RegisterCall::Write { key, value } => json!({"type": "write", "key": key, "value": value}),
            RegisterCall::Cas { key, from, to } => json!({"type": "cas", "key": key, "from": from, "to": to}),
        })
    }

    fn answer(&self, call: &RegisterCall, reply: &Answered<'_>) -> Result<RegisterAnswer, String> {
        let number = |value: &Value| if value.is_null() { Some(None) } else { value.as_i64().map(Some) };
        match call {
            RegisterCall::Read { .. } => {
                field(reply, "value", "an integer that was written", number).map(RegisterAnswer::Read)
            }
            RegisterCall::Write { .. } => Ok(RegisterAnswer::Written),
            RegisterCall::Cas { .. } => Ok(RegisterAnswer::Swapped),
        }
    }

    fn answer_of_code(&self, call: &RegisterCall, code: u64) -> Option<RegisterAnswer> {
        let has_no_value =
            matches!(call, RegisterCall::Read { .. }) && code == Code::KeyDoesNotExist.number();
        has_no_value.then_some(RegisterAnswer::Read(None))
    }

    fn is_read(&self, call: &RegisterCall) -> bool {
        matches!(call, RegisterCall::Read { .. })
    }

    fn patience(&self) -> Duration {
        self.request_timeout
    }

    fn check(&self, history: &[Operation<RegisterCall, RegisterAnswer>], _present: &[u32]) -> Verdict {
        checkers::registers_within(history, self.search_limit)
    }
}

const CLIENTS_PER_KEY: usize = 20;
