//! Multi-Paxos: a replicated chat service in which all servers have the same messages in the same order (the
//! agent `paxos`). It follows van Renesse and Altinbuken, "Paxos Made Moderately Complex" (ACM Computing
//! Surveys 2015), and uses that paper's message names.
//!
//! The servers use Paxos to agree on the value of each **slot** of a replicated log. A client sees the log up
//! to the first slot whose decision its server does not know. In this lab, the client is the master, the
//! test driver that also starts and crashes the servers.
//!
//! Each server plays all three roles that the paper defines:
//! - The **acceptor** is the protocol's fault-tolerant memory. It promises to ignore ballots below the
//!   highest one it has seen, and accepts proposals that do not violate that promise.
//! - The **leader** proposes values. When a server receives a chat message from its client, it tries to
//!   become the leader. It then leads until another server preempts it with a higher ballot.
//! - The **replica** collects the decisions, serves the log to clients and acknowledges their messages.
//!
//! A value is **chosen** for a slot once a majority has accepted it in the same ballot. Three rules ensure
//! that a chosen value never changes:
//! 1. *Ballots* are unique and totally ordered. An acceptor ignores every ballot lower than the one it has
//!    promised.
//! 2. *Phase 1* collects promises and accepted proposals from a majority. Any two majorities intersect, so a
//!    new leader learns every chosen value, and proposes that value again for its slot.
//! 3. *Promises and acceptances are durable.* An acceptor first writes every request to its on-disk log. It
//!    applies and answers the request only once the record is durable, and replays the records after a
//!    restart.
//!
//! This implementation differs from the paper in three ways:
//! - A server proposes its client's messages itself, instead of forwarding them to another server's leader.
//! - The protocol tolerates message loss, because a leader retransmits each request until it gets a response.
//! - Replicas fetch missed decisions from each other.

mod display;
mod leader;
mod master;
pub mod sim;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, JsonMessage, Mistake, Outbox, Setup};
use serde::{Deserialize, Serialize};

use self::leader::Leader;
use self::master::Crash;
pub use self::master::Flaw;

/// A position in the replicated log, counted from 0.
pub(crate) type Slot = u64;

/// A ballot number. Ballots are ordered by round, then by leader id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    round: u64,
    leader: u32,
}

/// A chat message from a client. The master assigns the id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Chat {
    pub(crate) id: String,
    pub(crate) text: String,
}

/// The value of a slot. `None` is a no-op that fills a gap left by an earlier leader.
pub(crate) type Value = Option<Chat>;

/// A value that a leader proposes for a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) ballot: Ballot,
    pub(crate) slot: Slot,
    pub(crate) value: Value,
}

/// A message between two servers.
#[derive(Clone, Serialize, Deserialize)]
pub struct PaxosMessage {
    from: u32,
    body: Body,
}

/// The payload of a message. A server's on-disk log consists of `P1a`, `P2a` and `Decision` messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Body {
    /// Phase 1: a leader requests a promise, and the proposals accepted from slot `first` onwards.
    P1a { ballot: Ballot, first: Slot },
    /// The response to `P1a`. It is a rejection if `promised` is higher than the leader's ballot.
    P1b { promised: Ballot, accepted: Vec<Proposal> },
    /// Phase 2: a leader asks an acceptor to accept a proposal.
    P2a(Proposal),
    /// The response to the `P2a` of `ballot`. It is a rejection if `promised` is higher than `ballot`.
    P2b { ballot: Ballot, promised: Ballot, slot: Slot },
    /// Announces the value chosen for a slot.
    Decision { slot: Slot, value: Value },
    /// A replica requests the decisions from slot `first` onwards.
    Missing { first: Slot },
}

impl JsonMessage for PaxosMessage {
    fn kind(&self) -> &'static str {
        self.body.kind()
    }
}

/// The agent `paxos`.
#[derive(Clone, Debug, Default)]
pub struct Paxos {
    id: u32,
    servers: u32,
    flaw: Option<Flaw>,
    /// Whether the server may send messages. `false` during log replay and once it has crashed on the
    /// master's command.
    pub(crate) is_running: bool,
    crash: Option<Crash>,
    now: Time,
    next_tick: Time,
    ticks: u32,
    /// Messages that this server has sent to itself.
    to_self: VecDeque<PaxosMessage>,

    // The acceptor.
    promised: Ballot,
    pub(crate) accepted: SortedMap<Slot, Proposal>,

    // The leader.
    leader: Leader,
    /// The messages from this server's client that are not yet in the log, by id.
    pub(crate) waiting: SortedMap<String, Chat>,
    /// The highest round that this server has seen.
    round: u64,
    /// The number of times this server has been preempted since a message of its client was last chosen.
    preemptions: u32,
    /// The end of the backoff: the server does not start a ballot before this time.
    lead_after: Time,

    // The replica.
    pub(crate) decisions: SortedMap<Slot, Value>,
    /// The first slot that is not part of `log`.
    next_slot: Slot,
    pub(crate) log: Vec<Chat>,
    /// The index of each message in `log`, by id.
    indexes: SortedMap<String, usize>,
}

/// How often a server retransmits unanswered requests and polls a peer for missed decisions.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A server ignores protocol messages for slots at least this far beyond its `next_slot`. A lagging server
/// must therefore catch up before it can take part again.
const WINDOW: Slot = 1_000;

impl Configure for Paxos {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        let (id, servers) = (setup.need_attr("id")?, setup.need_attr("n")?);
        if id >= servers {
            return Err(Mistake::in_attr("id", format!("expected one of {servers} servers, counted from 0")));
        }
        Ok(Self::new(id, servers, setup.attr("mistake")?))
    }
}

impl Agent for Paxos {
    type Msg = PaxosMessage;

    fn handle(&mut self, now: Time, input: Input<'_, PaxosMessage>, out: &mut Outbox<PaxosMessage>) {
        self.now = now;
        match input {
            Input::Start => self.is_running = true,
            Input::Timeout if now >= self.next_tick => self.tick(out),
            Input::Message { message, .. } => self.receive(message, out),
            Input::Committed { record, .. } => {
                if let Ok(request) = serde_json::from_slice(record) {
                    self.apply(request, out);
                }
            }
            Input::Commands { commands } => commands.obey(out, |line, out| self.obey(line, out)),
            _ => {}
        }
        while let Some(message) = self.to_self.pop_front() {
            self.receive(message, out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.next_tick)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![("messages", self.log.len() as u64), ("slots", self.next_slot)]
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.rows()
    }
}

impl Paxos {
    /// Creates server `id`, where ids range from 0 to `servers - 1`.
    pub(crate) fn new(id: u32, servers: u32, flaw: Option<Flaw>) -> Self {
        Self { id, servers, flaw, ..Self::default() }
    }

    fn tick(&mut self, out: &mut Outbox<PaxosMessage>) {
        self.next_tick = self.now + RETRY_INTERVAL;
        self.ticks = self.ticks.wrapping_add(1);
        self.send(self.ticks % self.servers, Body::Missing { first: self.next_slot }, out);
        self.drive_leader(out);
    }

    fn receive(&mut self, message: PaxosMessage, out: &mut Outbox<PaxosMessage>) {
        let PaxosMessage { from, body } = message;
        if body.last_slot() >= self.next_slot.saturating_add(WINDOW) {
            return;
        }
        match body {
            Body::Decision { slot, .. } if self.decisions.contains_key(&slot) => {}
            Body::P1a { .. } | Body::P2a(_) | Body::Decision { .. } => {
                if self.flaw == Some(Flaw::Forgetful) {
                    return self.apply(body, out);
                }
                out.propose(serde_json::to_vec(&body).expect("a message serializes to JSON"));
            }
            Body::P1b { promised, accepted } => {
                self.check_preemption(promised);
                self.count_promise(from, promised, accepted, out);
            }
            Body::P2b { ballot, promised, slot } => {
                self.check_preemption(promised);
                // A delayed rejection of an earlier ballot must not count as an acceptance in this one.
                if ballot == promised {
                    self.count_acceptance(from, ballot, slot, out);
                }
            }
            Body::Missing { first } => {
                let window = first..first.saturating_add(WINDOW);
                let missed: Vec<_> =
                    self.decisions.range(window).map(|(&slot, value)| (slot, value.clone())).collect();
                for (slot, value) in missed {
                    self.send(from, Body::Decision { slot, value }, out);
                }
            }
        }
    }

    /// Applies a request that is now durable. Replaying the log after a restart reproduces the same state.
    fn apply(&mut self, request: Body, out: &mut Outbox<PaxosMessage>) {
        match request {
            Body::P1a { ballot, first } => {
                self.promise(ballot);
                let accepted = self.accepted.range(first..).map(|(_, proposal)| proposal.clone()).collect();
                self.multicast(&[ballot.leader], &Body::P1b { promised: self.promised, accepted }, out);
            }
            Body::P2a(proposal) => {
                let (ballot, slot) = (proposal.ballot, proposal.slot);
                self.promise(ballot);
                if ballot == self.promised {
                    self.accepted.insert(slot, proposal);
                }
                self.multicast(&[ballot.leader], &Body::P2b { ballot, promised: self.promised, slot }, out);
            }
            Body::Decision { slot, value } => self.learn(slot, value, out),
            Body::P1b { .. } | Body::P2b { .. } | Body::Missing { .. } => {}
        }
    }

    fn promise(&mut self, ballot: Ballot) {
        self.promised = self.promised.max(ballot);
        self.round = self.round.max(ballot.round);
    }

    /// Stores a decision, then appends decided slots to the chat log in order, up to the first undecided
    /// slot.
    fn learn(&mut self, slot: Slot, value: Value, out: &mut Outbox<PaxosMessage>) {
        self.on_decision(slot, &value, out);
        self.decisions.entry(slot).or_insert(value);
        if self.flaw == Some(Flaw::Hasty) {
            self.next_slot = self.next_slot.max(slot);
        }
        while let Some(value) = self.decisions.get(&self.next_slot).cloned() {
            self.next_slot += 1;
            // The master may have sent one message to two servers. Only the first copy is appended.
            if let Some(chat) = value
                && (!self.indexes.contains_key(&chat.id) || self.flaw == Some(Flaw::Repeating))
            {
                let index = self.log.len();
                if self.waiting.remove(&chat.id).is_some() {
                    self.preemptions = 0;
                    out.say(format!("ack {} {index}", chat.id));
                }
                self.indexes.insert(chat.id.clone(), index);
                self.log.push(chat);
            }
        }
    }

    fn send(&mut self, to: u32, body: Body, out: &mut Outbox<PaxosMessage>) {
        if !self.is_running {
            return;
        }
        let message = PaxosMessage { from: self.id, body };
        if to == self.id {
            self.to_self.push_back(message);
        } else {
            out.send(format!("server-{to}"), message);
        }
    }
}

impl Body {
    fn kind(&self) -> &'static str {
        match self {
            Self::P1a { .. } => "P1a",
            Self::P1b { .. } => "P1b",
            Self::P2a(_) => "P2a",
            Self::P2b { .. } => "P2b",
            Self::Decision { .. } => "Decision",
            Self::Missing { .. } => "Missing",
        }
    }

    /// The highest slot for which this message carries a value.
    fn last_slot(&self) -> Slot {
        match self {
            Self::P1b { accepted, .. } => accepted.iter().map(|proposal| proposal.slot).max().unwrap_or(0),
            Self::P2a(Proposal { slot, .. }) | Self::Decision { slot, .. } => *slot,
            Self::P1a { .. } | Self::P2b { .. } | Self::Missing { .. } => 0,
        }
    }
}
