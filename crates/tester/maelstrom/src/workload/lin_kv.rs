//! The `lin-kv` workload: clients read, write and compare-and-swap registers.

mod contended;

use std::ops::Range;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_checkers::history::{JepsenCall, Operation, Outcome, RegisterAnswer, RegisterCall, Verdict};
use ovid_checkers::workloads as checkers;
use serde_json::{Value, json};

use self::contended::Contended;
use super::{Answered, Client, Workload, field};
use crate::codes::Code;
use crate::message::{Body, body};

/// The clients are divided into groups, each of which has two clients per node and uses its own key. Half of
/// a group's clients read, and the other half write.
pub struct LinKv {
    node_count: u32,
    request_timeout: Duration,
    /// The key of each group, and the clients that have used that key.
    groups: SortedMap<u32, (u64, SortedSet<u32>)>,
    next_key: u64,
    search_limit: u64,
    /// The number of reads so far.
    reads: u64,
    /// The slots of the clients whose write or compare-and-swap is pending.
    writing: SortedSet<u32>,
    /// The slots of the readers that are waiting for their group's next write to complete.
    waiting: SortedSet<u32>,
    /// Replaces the groups in the thorough variant.
    contended: Option<Contended>,
}

impl LinKv {
    /// `latency` is the mean latency between nodes.
    pub fn new(node_count: u32, latency: Duration) -> Self {
        let request_timeout = (latency * 10).max(Duration::from_secs(1));
        Self {
            node_count,
            request_timeout,
            groups: SortedMap::new(),
            next_key: 0,
            search_limit: checkers::SEARCH_LIMIT,
            reads: 0,
            writing: SortedSet::new(),
            waiting: SortedSet::new(),
            contended: None,
        }
    }

    pub(crate) fn thorough(self, mut rng: Option<Rng>) -> Self {
        Self { contended: rng.as_mut().map(Contended::new), ..self }
    }

    /// Sets the limit on the steps of the checker's search.
    #[must_use]
    pub fn with_search_limit(self, search_limit: u64) -> Self {
        Self { search_limit, ..self }
    }

    /// The slots of the clients that share a key with `client`.
    fn group(&self, client: Client) -> Range<u32> {
        let size = 2 * self.node_count;
        let first = client.place / size * size;
        first..first + size
    }

    /// Whether a reader must delay its next read until a pending write completes. At a rate that keeps all
    /// clients busy, every read would otherwise overlap the latest write, so a read that missed it would
    /// never be a violation.
    fn must_wait(&mut self, client: Client) -> bool {
        if !self.waiting.contains(&client.place) {
            self.reads += 1;
            if self.reads.is_multiple_of(WAIT_EVERY)
                && self.writing.range(self.group(client)).next().is_some()
            {
                self.waiting.insert(client.place);
            }
        }
        self.waiting.contains(&client.place)
    }

    fn key(&mut self, client: Client) -> u64 {
        let group = self.groups.entry(client.place / (2 * self.node_count)).or_default();
        // A request whose outcome is unknown may still take effect at any time, and a few such requests make
        // a key useless for checking. Each of them causes its client to be replaced, so the group moves to a
        // new key once too many clients have used the current one.
        let is_full = group.1.len() >= CLIENTS_PER_KEY.max(2 * self.node_count as usize);
        if group.1.is_empty() || is_full && !group.1.contains(&client.name) {
            *group = (self.next_key, SortedSet::new());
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
        if let Some(contended) = &mut self.contended {
            return Some(contended.call(client, rng));
        }
        let is_reader = client.place % (2 * self.node_count) < self.node_count;
        if !is_reader {
            self.writing.insert(client.place);
        } else if self.must_wait(client) {
            return None;
        }
        let key = self.key(client);
        let mut value = || i64::try_from(rng.below(5)).expect("below 5");
        let (from, to) = (value(), value());
        Some(if is_reader {
            RegisterCall::Read { key }
        } else if rng.below(3) == 0 {
            RegisterCall::Write { key, value: to }
        } else {
            RegisterCall::Cas { key, from, to }
        })
    }

    fn follow(
        &mut self,
        client: Client,
        call: &RegisterCall,
        outcome: &Outcome<RegisterAnswer>,
    ) -> Option<RegisterCall> {
        if let Some(contended) = &mut self.contended {
            return contended.follow(client, call, outcome);
        }
        if self.writing.remove(&client.place) {
            let group = self.group(client);
            self.waiting.retain(|place| !group.contains(place));
        }
        None
    }

    fn has_last_calls(&self) -> bool {
        self.contended.is_some()
    }

    fn last_call(&mut self, client: Client) -> Option<RegisterCall> {
        self.contended.as_mut()?.rereads.final_read(client, 1).map(|keys| RegisterCall::Read { key: keys[0] })
    }

    fn progress(&self) -> u64 {
        self.contended.as_ref().map_or(0, |contended| contended.rereads.progress())
    }

    fn note_fault(&mut self, has_ended: bool) {
        self.contended.iter_mut().for_each(|contended| contended.note_fault(has_ended));
    }

    fn note_burst(&mut self, number: Option<u64>) {
        self.contended.iter_mut().for_each(|contended| contended.burst = number);
    }

    /// A wrong reply is final, so only unanswered reads are repeated.
    fn repeat_last_calls(
        &mut self,
        _: &mut [Operation<RegisterCall, RegisterAnswer>],
        present: &[u32],
    ) -> bool {
        self.contended.as_ref().is_some_and(|contended| contended.rereads.unread(present).is_some())
    }

    fn unsupported(&self) -> Option<&'static str> {
        self.contended.as_ref()?.lacks_cas().then_some("cas")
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

    fn to_jepsen(&self, call: &RegisterCall, answer: Option<&RegisterAnswer>) -> JepsenCall {
        match (call, answer) {
            (RegisterCall::Read { key }, Some(RegisterAnswer::Read(found))) => {
                JepsenCall::new("read", json!([key, found]))
            }
            (RegisterCall::Read { key }, _) => JepsenCall::new("read", json!([key, null])),
            (RegisterCall::Write { key, value }, _) => JepsenCall::new("write", json!([key, value])),
            (RegisterCall::Cas { key, from, to }, _) => JepsenCall::new("cas", json!([key, [from, to]])),
        }
    }

    fn check(&self, history: &[Operation<RegisterCall, RegisterAnswer>], present: &[u32]) -> Verdict {
        let mut verdict = checkers::registers_within(history, self.search_limit);
        self.contended.iter().for_each(|contended| contended.rereads.check(present, &mut verdict));
        verdict
    }
}

const CLIENTS_PER_KEY: usize = 20;
/// One in this many reads waits for a pending write.
const WAIT_EVERY: u64 = 4;

#[cfg(test)]
mod tests {

    use std::collections::VecDeque;

    use ovid_agent::time::Time;

    use super::*;
    use crate::workload::{Asking, Load, Recorder, Reply};
    use ovid_checkers::history::Validity;

    /// Sends requests as fast as one node answers them. If the node `lags`, its reads miss the previous
    /// request.
    fn saturate(lags: bool) -> Validity {
        let (mut load, mut rng) = (Recorder::new(LinKv::new(1, Duration::ZERO)), Rng::new(1));
        let (mut queue, mut value, mut older) = (VecDeque::new(), Value::Null, Value::Null);
        for _ in 0..500 {
            let mut places = [0, 1];
            rng.shuffle(&mut places);
            for client in places.map(|place| Client { name: place, place, node: 0 }) {
                if queue.iter().all(|(other, _)| *other != client) {
                    queue.extend(
                        load.begin(Time::ZERO, client, Asking::Usual, &mut rng)
                            .map(|request| (client, request)),
                    );
                }
            }
            let (client, request) = queue.pop_front().expect("the writer never waits");
            let lagging = std::mem::replace(&mut older, value.clone());
            let answer = body(json!({"value": if lags { &lagging } else { &value }}));
            let reply = if request.body.get("from").is_some_and(|from| *from != value) {
                Reply::Error { code: 22, text: String::new() }
            } else {
                value = request.body.get("value").or(request.body.get("to")).cloned().unwrap_or(value);
                Reply::Answered(Answered { body: &answer, line: b"" })
            };
            load.end(Time::ZERO, client, request.operation, &reply).expect("a valid reply");
        }
        load.check(&[0]).validity
    }

    #[test]
    fn stale_reads_are_found_when_all_clients_are_busy() {
        assert_eq!([saturate(false), saturate(true)], [Validity::Valid, Validity::Invalid]);
    }
}
