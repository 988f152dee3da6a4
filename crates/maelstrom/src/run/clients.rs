//! The clients that a run has at a time, and when they ask.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use serde_json::Value;

use super::nodes::Nodes;
use super::{Run, Settings};
use crate::message::Party;
use crate::workload::{Answered, Asking, Client, Reply, Request};

pub(super) struct Clients {
    seats: Vec<Seat>,
    /// The client that tells nodes who they are.
    pub(super) first: u32,
    next_name: u32,
    next_msg_id: u64,
    /// The mean time between requests.
    interval: Option<Duration>,
    /// When the next request is due.
    next: Time,
}

struct Seat {
    client: Client,
    state: State,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Free {
        /// Not before this time.
        from: Time,
    },
    Waiting {
        msg_id: u64,
        kind: String,
        operation: usize,
        until: Time,
    },
    /// It has nothing more to ask.
    Finished,
}

impl Seat {
    /// Clients of a killed node wait until it is back.
    fn can_ask(&self, nodes: &Nodes) -> bool {
        matches!(self.state, State::Free { .. }) && nodes.is_running(self.client.node)
    }
}

impl Clients {
    pub(super) fn new(settings: &Settings) -> Self {
        let interval = (settings.rate > 0.0).then(|| Duration::from_secs_f64(1.0 / settings.rate));
        let mut clients =
            Self { seats: Vec::new(), first: 0, next_name: 1, next_msg_id: 1, interval, next: Time::ZERO };
        for place in 0..settings.concurrency {
            clients.add(settings.nodes[place as usize % settings.nodes.len()]);
        }
        clients
    }

    fn add(&mut self, node: u32) {
        let place = u32::try_from(self.seats.len()).expect("the number of clients is a u32");
        let client = Client { name: self.next_name(), place, node };
        self.seats.push(Seat { client, state: State::Free { from: Time::ZERO } });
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

    /// Gives every node a client, for what is asked at the end.
    pub(super) fn cover(&mut self, nodes: &[u32]) {
        for &node in nodes {
            if self.seats.iter().all(|seat| seat.client.node != node) {
                self.add(node);
            }
        }
    }

    pub(super) fn are_idle(&self) -> bool {
        !self.seats.iter().any(|seat| matches!(seat.state, State::Waiting { .. }))
    }

    pub(super) fn have_finished(&self) -> bool {
        self.seats.iter().all(|seat| seat.state == State::Finished)
    }

    /// When a client asks or gives up. `asks`: whether requests are sent now.
    pub(super) fn next_due(&self, nodes: &Nodes, asking: Asking, asks: bool) -> Option<Time> {
        let request = match (asking, self.interval) {
            (Asking::Usual, Some(_)) if asks && self.seats.iter().any(|seat| seat.can_ask(nodes)) => {
                Some(self.next)
            }
            _ => None,
        };
        let of_seat = |seat: &Seat| match seat.state {
            State::Waiting { until, .. } => Some(until),
            State::Free { from } if asking == Asking::Last => Some(from),
            _ => None,
        };
        self.seats.iter().filter_map(of_seat).chain(request).min()
    }

    /// A seat that may ask, at random.
    fn free_seat(&self, nodes: &Nodes, rng: &mut Rng) -> Option<usize> {
        let free = |(place, seat): (usize, &Seat)| seat.can_ask(nodes).then_some(place);
        let places: Vec<usize> = self.seats.iter().enumerate().filter_map(free).collect();
        rng.pick(&places).copied()
    }
}

impl Run {
    /// Sends the requests that are due. If all clients wait for answers, the rate is lower than it should be.
    pub(super) fn ask_at_rate(&mut self, now: Time) {
        let Some(interval) = self.clients.interval else { return };
        while self.clients.next <= now {
            let Some(place) = self.clients.free_seat(&self.nodes, &mut self.rng) else { return };
            self.begin(now, place, Asking::Usual);
            // What was late by more than this is not made up for.
            let base = self.clients.next.max(now - LATE_MAX);
            self.clients.next = base + self.rng.duration(Duration::ZERO, interval * 2);
        }
    }

    pub(super) fn ask_last(&mut self, now: Time) {
        let super::Phase::Last { until } = self.phase else { return };
        for place in 0..self.clients.seats.len() {
            match self.clients.seats[place].state {
                State::Free { .. } if until <= now => self.clients.seats[place].state = State::Finished,
                State::Free { from } if from <= now => self.begin(now, place, Asking::Last),
                _ => {}
            }
        }
        self.enter_next_phase(now);
    }

    fn begin(&mut self, now: Time, place: usize, asking: Asking) {
        let client = self.clients.seats[place].client;
        match self.load.begin(now, client, asking, &mut self.rng) {
            Some(request) => self.ask(now, place, request),
            None if asking == Asking::Last => self.clients.seats[place].state = State::Finished,
            None => {}
        }
    }

    fn ask(&mut self, now: Time, place: usize, request: Request) {
        let Request { operation, mut body } = request;
        let msg_id = self.clients.next_msg_id();
        let kind = body.get("type").and_then(Value::as_str).unwrap_or_default().to_owned();
        let until = now + self.load.patience();
        let seat = &mut self.clients.seats[place];
        seat.state = State::Waiting { msg_id, kind, operation, until };
        let client = seat.client;
        if !self.nodes.is_running(client.node) {
            return self.end(now, place, &Reply::Down);
        }
        body.insert("msg_id".to_owned(), msg_id.into());
        self.send(now, Party::Client(client.name), Party::Node(client.node), body);
    }

    /// Ends requests that were not answered in time.
    pub(super) fn end_overdue(&mut self, now: Time) {
        for place in 0..self.clients.seats.len() {
            if matches!(self.clients.seats[place].state, State::Waiting { until, .. } if until <= now) {
                self.end(now, place, &Reply::Timeout);
            }
        }
    }

    /// A node has replied to a client.
    pub(super) fn client_received(
        &mut self,
        now: Time,
        name: u32,
        from: Party,
        replied: u64,
        answered: &Answered<'_>,
    ) {
        let Answered { body, line } = *answered;
        // Replies to clients that have left come too late, and nobody waits for them.
        let Some(place) = self.clients.seats.iter().position(|seat| seat.client.name == name) else { return };
        let State::Waiting { msg_id, kind, .. } = self.clients.seats[place].state.clone() else { return };
        if replied != msg_id {
            return;
        }
        let reply_kind = body.get("type").and_then(Value::as_str).unwrap_or_default();
        let reply = if reply_kind == "error" {
            let Some(code) = body.get("code").and_then(Value::as_u64) else {
                return self.fail(format!("{from} sent an error whose code is no number: {}", shown(line)));
            };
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
        let seat = &mut self.clients.seats[place];
        let State::Waiting { operation, .. } = seat.state else { return };
        let client = seat.client;
        let end = match self.load.end(now, client, operation, reply) {
            Ok(end) => end,
            Err(mistake) => {
                let line =
                    if let Reply::Answered(answered) = reply { shown(answered.line) } else { String::new() };
                return self
                    .fail(format!("n{} answered with a mistake: {mistake}. Its reply: {line}", client.node));
            }
        };
        let pause = if end.is_ok { PAUSE } else { PAUSE_AFTER_FAILURE };
        self.clients.seats[place].state = State::Free { from: now + pause };
        if end.is_unsure {
            self.replace(place);
        }
        if let Some(request) = end.next {
            self.ask(now, place, request);
        }
    }

    /// A new client takes the place of one whose request may still be answered, or whose node has left.
    fn replace(&mut self, place: usize) {
        let name = self.clients.next_name();
        self.clients.seats[place].client.name = name;
    }

    /// Gives the clients of a node that has left to others.
    pub(super) fn move_clients(&mut self, from: u32) {
        let present = self.nodes.present();
        for place in 0..self.clients.seats.len() {
            if self.clients.seats[place].client.node == from {
                let node = self.rng.pick(&present).copied().unwrap_or(from);
                self.clients.seats[place].client.node = node;
            }
        }
    }
}

/// A line for the user.
pub(super) fn shown(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let short: String = text.chars().take(LETTERS_MAX).collect();
    if short.len() < text.len() { format!("{short}…") } else { short }
}

const LETTERS_MAX: usize = 400;
const LATE_MAX: Duration = Duration::from_millis(10);
/// Between two requests of a client at the end of a run, where no rate holds.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);
