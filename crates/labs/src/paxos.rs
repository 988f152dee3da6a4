//! A chat in which all servers show the same messages in the same order: the agent `paxos`.
//!
//! The servers fill the **slots** of one log, and agree by Paxos on the value of each slot. A server shows the slots
//! up to the first one that it does not know.
//!
//! Each server plays all three roles of the paper:
//! - The **acceptor** is the memory. It promises to ignore old leaders, and accepts the proposals of new ones.
//! - The **leader** proposes values. Whoever gets a message from its user leads, until another server does.
//! - The **replica** collects the decisions, shows the log and acknowledges messages.
//!
//! A value is **chosen** for a slot once a majority has accepted it from the same leader. What keeps it chosen:
//! 1. *Ballots* are unique and ordered. A leader uses one, and an acceptor ignores all that are lower than its promise.
//! 2. *Phase 1* asks a majority for promises and for what it has accepted. Two majorities share a server, so a new
//!    leader learns of every chosen value, and proposes it again instead of its own.
//! 3. *Nothing promised or accepted is forgotten.* Every request to an acceptor goes to its log on disk first. It is
//!    carried out and answered when it comes back as committed, and carried out again after a restart.
//!
//! Source: van Renesse and Altinbuken, "Paxos Made Moderately Complex" (ACM Computing Surveys 2015). The names of
//! messages are the paper's. We differ in three points. A server does not forward messages to a distant leader. A
//! leader asks again until it is answered, so messages may get lost. Replicas ask each other for missed decisions.

mod leader;
mod master;
pub mod sim;
#[cfg(test)]
mod tests;
mod visible;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, JsonMessage, Mistake, Outbox, Setup};
use serde::{Deserialize, Serialize};

use self::leader::Leader;
use self::master::Crash;
pub use self::master::Flaw;

/// The place of a value in the log, counted from 0.
pub type Slot = u64;

/// The number of a leadership. Of two ballots the one with the higher round is higher; then the server decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    round: u64,
    leader: u32,
}

/// What a user said. The master numbers the messages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Chat {
    pub(crate) id: String,
    pub(crate) text: String,
}

/// The value of a slot. `None` fills a slot that an earlier leader has skipped.
pub type Value = Option<Chat>;

/// A value that a leader proposes for a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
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

/// The contents of a message. The log of a server consists of the requests `P1a`, `P2a` and `Decision`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Body {
    /// Phase 1: a leader asks for a promise, and for what was accepted from slot `first` on.
    P1a { ballot: Ballot, first: Slot },
    /// The answer. If the acceptor has promised a higher ballot, it refuses.
    P1b { promised: Ballot, accepted: Vec<Proposal> },
    /// Phase 2: a leader asks to accept its proposal.
    P2a(Proposal),
    /// The answer to the proposal of this ballot. If the acceptor has promised a higher one, it refuses.
    P2b { ballot: Ballot, promised: Ballot, slot: Slot },
    /// This value is chosen.
    Decision { slot: Slot, value: Value },
    /// A replica asks for the decisions from slot `first` on.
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
    /// False while the log is replayed, and after a crash that the master has asked for. Then nothing is sent.
    pub(crate) is_running: bool,
    crash: Option<Crash>,
    now: Time,
    next_tick: Time,
    ticks: u32,
    /// Messages of this server to itself.
    to_self: VecDeque<PaxosMessage>,

    // The acceptor.
    promised: Ballot,
    pub(crate) accepted: BTreeMap<Slot, Proposal>,

    // The leader.
    leader: Leader,
    /// The messages of this server's user that are not in the log yet, by their id.
    pub(crate) waiting: BTreeMap<String, Chat>,
    /// The highest round that this server has seen.
    round: u64,
    /// How often this server lost its leadership since the last message of its user was chosen.
    defeats: u32,
    /// It does not try to lead before this time.
    lead_after: Time,

    // The replica.
    pub(crate) decisions: BTreeMap<Slot, Value>,
    /// The first slot that is not part of `log`.
    next_slot: Slot,
    pub(crate) log: Vec<Chat>,
    /// The place of each message in `log`, by its id.
    places: BTreeMap<String, usize>,
}

/// How often a server repeats what was not answered, and asks another one for missed decisions.
const PERIOD: Duration = Duration::from_millis(100);
/// Messages about slots that are this far ahead are ignored. So a lagging server first asks for what it has missed.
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
                    self.carry_out(request, out);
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
    /// Server `id` of servers 0 to `servers` - 1.
    pub(crate) fn new(id: u32, servers: u32, flaw: Option<Flaw>) -> Self {
        Self { id, servers, flaw, ..Self::default() }
    }

    fn tick(&mut self, out: &mut Outbox<PaxosMessage>) {
        self.next_tick = self.now + PERIOD;
        self.ticks = self.ticks.wrapping_add(1);
        self.send(self.ticks % self.servers, Body::Missing { first: self.next_slot }, out);
        self.go_on(out);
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
                    return self.carry_out(body, out);
                }
                out.propose(serde_json::to_vec(&body).expect("a message that can be written as JSON"));
            }
            Body::P1b { promised, accepted } => {
                self.check_leadership(promised);
                self.count_promise(from, promised, accepted, out);
            }
            Body::P2b { ballot, promised, slot } => {
                self.check_leadership(promised);
                // A late refusal of an earlier proposal is no acceptance of this one.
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

    /// Carries out a request that is in the log for good. After a restart this happens again, and leads to the same state.
    fn carry_out(&mut self, request: Body, out: &mut Outbox<PaxosMessage>) {
        match request {
            Body::P1a { ballot, first } => {
                self.promise(ballot);
                let accepted = self.accepted.range(first..).map(|(_, proposal)| proposal.clone()).collect();
                self.tell(&[ballot.leader], &Body::P1b { promised: self.promised, accepted }, out);
            }
            Body::P2a(proposal) => {
                let (ballot, slot) = (proposal.ballot, proposal.slot);
                self.promise(ballot);
                if ballot == self.promised {
                    self.accepted.insert(slot, proposal);
                }
                self.tell(&[ballot.leader], &Body::P2b { ballot, promised: self.promised, slot }, out);
            }
            Body::Decision { slot, value } => self.learn(slot, value, out),
            Body::P1b { .. } | Body::P2b { .. } | Body::Missing { .. } => {}
        }
    }

    fn promise(&mut self, ballot: Ballot) {
        self.promised = self.promised.max(ballot);
        self.round = self.round.max(ballot.round);
    }

    /// The replica learns the value of a slot, and shows all slots that have no gap before them.
    fn learn(&mut self, slot: Slot, value: Value, out: &mut Outbox<PaxosMessage>) {
        self.close(slot, &value, out);
        self.decisions.entry(slot).or_insert(value);
        if self.flaw == Some(Flaw::Hasty) {
            self.next_slot = self.next_slot.max(slot);
        }
        while let Some(value) = self.decisions.get(&self.next_slot).cloned() {
            self.next_slot += 1;
            // The master may have given a message to two servers. Only the first copy counts.
            if let Some(chat) = value
                && (!self.places.contains_key(&chat.id) || self.flaw == Some(Flaw::Repeating))
            {
                let place = self.log.len();
                if self.waiting.remove(&chat.id).is_some() {
                    self.defeats = 0;
                    out.say(format!("ack {} {place}", chat.id));
                }
                self.places.insert(chat.id.clone(), place);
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

    /// The last slot for which this has a value.
    fn last_slot(&self) -> Slot {
        match self {
            Self::P1b { accepted, .. } => accepted.iter().map(|proposal| proposal.slot).max().unwrap_or(0),
            Self::P2a(Proposal { slot, .. }) | Self::Decision { slot, .. } => *slot,
            Self::P1a { .. } | Self::P2b { .. } | Self::Missing { .. } => 0,
        }
    }
}
