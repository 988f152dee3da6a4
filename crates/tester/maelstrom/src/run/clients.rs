//! The concurrent clients of a run, and the scheduling of their requests.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use serde_json::Value;

use super::nodes::Nodes;
use super::{FINAL_READS_TIMEOUT, Phase, Run, Settings};
use crate::codes::Code;
use crate::message::Party;
use crate::workload::{Answered, Asking, Client, Reply, Request};

pub(super) struct Clients {
    slots: Vec<Slot>,
    /// The number of the client that initializes the nodes.
    pub(super) first: u32,
    next_name: u32,
    next_msg_id: u64,
    /// The mean time between requests.
    interval: Option<Duration>,
    /// The time at which the next request is due.
    next: Time,
}

struct Slot {
    client: Client,
    state: State,
    /// The workload's progress when the client began its latest operation.
    progress: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Free {
        /// The earliest time for the next request.
        from: Time,
    },
    Waiting {
        msg_id: u64,
        kind: String,
        operation: usize,
        until: Time,
    },
    /// The client has no more requests to send.
    Finished,
}

impl Slot {
    /// Whether the client can send a request: it must be idle and its node must be running. Clients of a
    /// killed node therefore wait until the node has restarted.
    fn can_send(&self, nodes: &Nodes) -> bool {
        matches!(self.state, State::Free { .. }) && nodes.is_running(self.client.node)
    }
}

impl Clients {
    pub(super) fn new(settings: &Settings) -> Self {
        let interval = (settings.rate > 0.0).then(|| Duration::from_secs_f64(1.0 / settings.rate));
        let mut clients =
            Self { slots: Vec::new(), first: 0, next_name: 1, next_msg_id: 1, interval, next: Time::ZERO };
        for place in 0..settings.concurrency {
            clients.add(settings.nodes[place as usize % settings.nodes.len()]);
        }
        clients
    }

    fn add(&mut self, node: u32) {
        let place = u32::try_from(self.slots.len()).expect("the number of clients is a u32");
        let client = Client { name: self.next_name(), place, node };
        self.slots.push(Slot { client, state: State::Free { from: Time::ZERO }, progress: 0 });
    }

    pub(super) fn next_msg_id(&mut self) -> u64 {
        self.next_msg_id += 1;
        self.next_msg_id - 1
    }

    fn next_name(&mut self) -> u32 {
        self.next_name += 1;
        self.next_name - 1
    }

    pub(super) fn start(&mut self, now: Time) {
        self.next = now;
    }

    /// Ensures that every node has a client for the final reads.
    pub(super) fn cover(&mut self, nodes: &[u32]) {
        for &node in nodes {
            if self.slots.iter().all(|slot| slot.client.node != node) {
                self.add(node);
            }
        }
    }

    /// Lets the clients that have finished send another round of final requests.
    pub(super) fn resume(&mut self, now: Time) {
        for slot in self.slots.iter_mut().filter(|slot| slot.state == State::Finished) {
            slot.state = State::Free { from: now };
        }
    }

    pub(super) fn are_idle(&self) -> bool {
        !self.slots.iter().any(|slot| matches!(slot.state, State::Waiting { .. }))
    }

    pub(super) fn have_finished(&self) -> bool {
        self.slots.iter().all(|slot| slot.state == State::Finished)
    }

    /// The time at which the next request is due or times out. `asks` says whether clients send requests in
    /// the current phase.
    pub(super) fn next_due(&self, nodes: &Nodes, asking: Asking, asks: bool) -> Option<Time> {
        let request = match (asking, self.interval) {
            (Asking::Usual, Some(_)) if asks && self.slots.iter().any(|slot| slot.can_send(nodes)) => {
                Some(self.next)
            }
            _ => None,
        };
        let of_slot = |slot: &Slot| match slot.state {
            State::Waiting { until, .. } => Some(until),
            State::Free { from } if asking == Asking::Last => Some(from),
            _ => None,
        };
        self.slots.iter().filter_map(of_slot).chain(request).min()
    }

    /// Picks a random slot whose client can send a request.
    fn free_slot(&self, nodes: &Nodes, rng: &mut Rng) -> Option<usize> {
        let free = |(place, slot): (usize, &Slot)| slot.can_send(nodes).then_some(place);
        let places: Vec<usize> = self.slots.iter().enumerate().filter_map(free).collect();
        rng.pick(&places).copied()
    }
}

impl Run {
    /// Sends the requests that are due. If all clients are waiting for replies, the rate falls below its
    /// target.
    pub(super) fn send_at_rate(&mut self, now: Time) {
        let Some(interval) = self.clients.interval else { return };
        while self.clients.next <= now {
            if let Some(next) = self.send_numbered(now, self.clients.next, interval) {
                self.clients.next = next;
                continue;
            }
            let Some(place) = self.clients.free_slot(&self.nodes, &mut self.rng) else { return };
            self.begin(now, place, Asking::Usual);
            // If sending has fallen behind schedule, make up for at most `LATE_MAX` of the lag.
            let base = self.clients.next.max(now - LATE_MAX);
            self.clients.next = base + self.rng.duration(Duration::ZERO, interval * 2);
        }
    }

    /// Sends a request from a random client or, if that client is busy, from the next free one. The random
    /// choice does not depend on the other requests. A twin starts at the next client of the same node.
    /// Returns whether any client was free.
    pub(super) fn send_from_any_client(&mut self, now: Time, is_twin: bool) -> bool {
        let (first, count) = (self.rng.index(self.clients.slots.len()), self.clients.slots.len());
        let first = first + if is_twin { self.nodes.present().len() } else { 0 };
        let mut places = (0..count).map(|step| (first + step) % count);
        let place = places.find(|&place| self.clients.slots[place].can_send(&self.nodes));
        place.inspect(|&place| self.begin(now, place, Asking::Usual)).is_some()
    }

    pub(super) fn send_final_requests(&mut self, now: Time) {
        let Phase::Last { until } = self.phase else { return };
        for place in 0..self.clients.slots.len() {
            match self.clients.slots[place].state {
                State::Free { .. } if until <= now => self.clients.slots[place].state = State::Finished,
                State::Free { from } if from <= now => self.begin(now, place, Asking::Last),
                _ => {}
            }
        }
        self.enter_next_phase(now);
    }

    fn begin(&mut self, now: Time, place: usize, asking: Asking) {
        let client = self.clients.slots[place].client;
        self.clients.slots[place].progress = self.load.progress();
        match self.load.begin(now, client, asking, &mut self.rng) {
            Some(request) => self.ask(now, place, request),
            None if asking == Asking::Last => self.clients.slots[place].state = State::Finished,
            None => {}
        }
    }

    fn ask(&mut self, now: Time, place: usize, request: Request) {
        let Request { operation, mut body } = request;
        let msg_id = self.clients.next_msg_id();
        let kind = body.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
        let until = now + self.request_timeout();
        let slot = &mut self.clients.slots[place];
        slot.state = State::Waiting { msg_id, kind, operation, until };
        let client = slot.client;
        if !self.nodes.is_running(client.node) {
            return self.end(now, place, &Reply::Down);
        }
        body.insert("msg_id".to_owned(), msg_id.into());
        self.send(now, Party::Client(client.name), Party::Node(client.node), body);
    }

    /// Times out the requests whose deadlines have passed.
    pub(super) fn time_out_requests(&mut self, now: Time) {
        for place in 0..self.clients.slots.len() {
            if matches!(self.clients.slots[place].state, State::Waiting { until, .. } if until <= now) {
                self.end(now, place, &Reply::Timeout);
            }
        }
    }

    /// Handles a node's reply to a client.
    pub(super) fn client_received(
        &mut self,
        now: Time,
        name: u32,
        from: Party,
        replied: u64,
        answered: &Answered<'_>,
    ) {
        let Answered { body, line } = *answered;
        // Ignore late replies to clients that have been replaced.
        let Some(place) = self.clients.slots.iter().position(|slot| slot.client.name == name) else { return };
        let State::Waiting { msg_id, kind, .. } = self.clients.slots[place].state.clone() else { return };
        if replied != msg_id {
            return;
        }
        let reply_kind = body.get("type").and_then(Value::as_str).unwrap_or_default();
        let reply = if reply_kind == "error" {
            // As in Maelstrom, an error without a known code is indefinite. Maelstrom's Go library omits the
            // code if it is 0.
            let code = body.get("code").map_or(Some(0), Value::as_u64).unwrap_or_else(|| {
                let remark =
                    format!("{from} sent errors whose code is not a number. They count as crash (13).");
                self.remarks.insert(remark);
                Code::Crash.number()
            });
            let text = body.get("text").and_then(Value::as_str).unwrap_or_default().to_owned();
            Reply::Error { code, text }
        } else if reply_kind.strip_suffix("_ok") == Some(&kind) {
            Reply::Answered(Answered { body, line })
        } else {
            return self.fail(format!(
                "{from} must answer {kind} with {kind}_ok or error, not with {}",
                shown(line)
            ));
        };
        self.end(now, place, &reply);
    }

    fn end(&mut self, now: Time, place: usize, reply: &Reply<'_>) {
        let slot = &self.clients.slots[place];
        let State::Waiting { operation, until, .. } = slot.state else { return };
        let client = slot.client;
        self.outages.note(now, client.node, (operation, until - self.request_timeout()), reply);
        let end = match self.load.end(now, client, operation, reply) {
            Ok(end) => end,
            Err(error) => {
                let line =
                    if let Reply::Answered(answered) = reply { shown(answered.line) } else { String::new() };
                return self
                    .fail(format!("n{} sent an invalid reply: {error}. The reply was: {line}", client.node));
            }
        };
        let mut pause = if end.is_ok { FINAL_REQUEST_INTERVAL } else { RETRY_BACKOFF };
        if let Phase::Last { until } = &mut self.phase
            && end.is_ok
            && self.load.progress() > self.clients.slots[place].progress
        {
            *until = now + FINAL_READS_TIMEOUT;
            pause = Duration::ZERO;
        }
        self.clients.slots[place].state = State::Free { from: now + pause };
        if end.is_unsure {
            self.replace(place);
        }
        if let Some(request) = end.next {
            self.ask(now, place, request);
        }
    }

    /// Gives a slot's client a new name, because the last request under the old name may still be answered.
    fn replace(&mut self, place: usize) {
        let name = self.clients.next_name();
        self.clients.slots[place].client.name = name;
    }

    /// Reassigns the clients of a removed node to other nodes.
    pub(super) fn move_clients(&mut self, from: u32) {
        let present = self.nodes.present();
        for place in 0..self.clients.slots.len() {
            if self.clients.slots[place].client.node == from {
                let node = self.rng.pick(&present).copied().unwrap_or(from);
                self.clients.slots[place].client.node = node;
            }
        }
    }
}

/// Truncates a line for display.
pub(super) fn shown(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let short: String = text.chars().take(CHARS_MAX).collect();
    if short.len() < text.len() { format!("{short}…") } else { short }
}

const CHARS_MAX: usize = 400;
const LATE_MAX: Duration = Duration::from_millis(10);
/// The delay between a client's final requests while they make no progress. The configured request rate does
/// not apply to them.
const FINAL_REQUEST_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
