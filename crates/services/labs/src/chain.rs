//! Chain replication (the agent `chain`): a replicated playlist that survives as long as at least one server
//! does.
//!
//! The live servers form a **chain** ordered by id. The highest id is the head and the lowest is the tail.
//! - *Updates* go to the head, which orders them. Each server receives them in order from its predecessor and
//!   forwards them to its successor.
//! - Once the tail has an update, every server has it, and it is **acknowledged**. The acknowledgement
//!   travels back up the chain to the head, which notifies the client.
//! - *Queries* go to the tail, which has only acknowledged updates.
//!
//! **The update propagation invariant.** A server's history is a prefix of its predecessor's. This makes
//! recovery simple:
//! - If the *head* crashes, its successor has the longest remaining history and becomes the head. Updates
//!   known only to the old head are lost, but they were never acknowledged.
//! - If the *tail* crashes, its predecessor becomes the tail, and every update it has received is now
//!   acknowledged.
//! - If a *middle* server crashes, its two neighbours become adjacent. The successor reports how many updates
//!   it has received, and the predecessor sends the rest.
//!
//! **New servers** have the highest id. A new server copies the head's history and then becomes the head.
//!
//! **Failure model.** Servers are fail-stop: a crashed server never returns, and the others detect the crash.
//! Links are reliable. Servers join or crash one at a time, and only after all servers know of the previous
//! change.
//!
//! Source: van Renesse and Schneider, "Chain Replication for Supporting High Throughput and Availability"
//! (OSDI 2004). We differ in two ways. The paper uses a central service to detect failures, while our servers
//! treat a lost link as a crash. The paper adds new servers at the tail, while we add them at the head.

pub mod sim;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, JsonMessage, Mistake, Outbox, Peer, Setup};
use serde::{Deserialize, Serialize};

/// An update that propagates down the chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Update {
    /// Sets a song's URL.
    Add { song: String, url: String },
    /// Removes a song.
    Delete { song: String },
    /// Makes each server print its history when it receives this update.
    Snapshot,
}

/// A message between two servers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChainMessage {
    from: u32,
    body: Body,
}

/// The contents of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Body {
    /// The sender is new and needs a copy of the history.
    New,
    /// How many updates the sender has received, and how many of them are acknowledged.
    Status { received: usize, acknowledged: usize },
    /// A part of the history: the updates after the first `skipped` ones.
    Updates { skipped: usize, updates: Vec<Update> },
}

impl Update {
    /// Parses a command from the master. Returns `None` if it is not an update.
    pub(crate) fn from_command(line: &str) -> Option<Self> {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["add", song, url] => Some(Self::Add { song: song.to_owned(), url: url.to_owned() }),
            // The master from the original course also forwards `delete SONG URL`, so accept and ignore a
            // URL.
            ["delete", song] | ["delete", song, _] => Some(Self::Delete { song: song.to_owned() }),
            ["snapshot"] => Some(Self::Snapshot),
            _ => None,
        }
    }
}

impl JsonMessage for ChainMessage {
    fn kind(&self) -> &'static str {
        match self.body {
            Body::New => "new",
            Body::Status { .. } => "status",
            Body::Updates { .. } => "updates",
        }
    }
}

/// The agent `chain`.
#[derive(Debug, Default)]
pub struct Chain {
    id: u32,
    flaw: Option<Flaw>,
    /// The other live servers, by id.
    pub(crate) others: SortedMap<u32, Peer>,
    /// Whether this server has copied the history. Until then it is not part of the chain.
    pub(crate) is_member: bool,
    /// All updates that this server has received, in order.
    pub(crate) history: Vec<Update>,
    /// The length of the history prefix that the tail has received.
    pub(crate) acknowledged: usize,
    songs: BTreeMap<String, String>,
    /// The history indexes of the unacknowledged updates that clients submitted to this server.
    pending: VecDeque<usize>,
    crash: Option<Crash>,
    pub(crate) has_stopped: bool,
    next_tick: Time,
    ticks: u32,
}

/// A crash that the master has ordered. It happens at this point in the processing of the next update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Crash {
    AfterReceiving,
    AfterSending,
}

/// An injected bug, used to build deliberately wrong lab submissions and to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Flaw {
    /// The head does not wait for the tail before it acknowledges an update.
    Hasty,
    /// A server answers queries although it is not the tail.
    Dirty,
    /// A new head begins with an empty history.
    Empty,
    /// A server does not retransmit the updates that its new successor has missed.
    Careless,
}

/// How often a server sends its status to its neighbours. A failed send also reveals a dead neighbour whose
/// link still appeared to be up.
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
/// A new server starts a new chain if it finds no older server within this many status intervals. The
/// protocol assumes that every live server responds within that time.
const BOOTSTRAP_TICKS: u32 = 30;
/// The reply of a new server that has not yet copied the history.
const COPYING: &str = "error this server is still copying the history";

impl Configure for Chain {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        // Accept but ignore the attribute `n` (the number of servers), since a chain can have any length.
        setup.attr::<u32>("n")?;
        Ok(Self::new(setup.need_attr("id")?, setup.attr("mistake")?))
    }
}

impl Agent for Chain {
    type Msg = ChainMessage;

    fn handle(&mut self, now: Time, input: Input<'_, ChainMessage>, out: &mut Outbox<ChainMessage>) {
        if self.has_stopped {
            return;
        }
        match input {
            Input::Timeout if now >= self.next_tick => {
                self.next_tick = now + STATUS_INTERVAL;
                self.ticks = self.ticks.saturating_add(1);
                self.is_member |= self.successor().is_none() && self.ticks > BOOTSTRAP_TICKS;
                self.send_status(out);
            }
            // Tell the peer this server's id.
            Input::LinkUp { peer, .. } => out.send(peer, ChainMessage { from: self.id, body: self.status() }),
            Input::LinkDown { peer, .. } => {
                self.others.retain(|_, other| *other != peer);
                self.send_status(out);
            }
            Input::Message { from, message, .. } => {
                if self.others.insert(message.from, from).is_none() {
                    self.send_status(out);
                    // A server that was still starting has missed the first greeting. Without another, it
                    // would take itself for the tail when its successor dies.
                    if message.from > self.id && self.predecessor() != Some(message.from) {
                        self.send(message.from, self.status(), out);
                    }
                }
                self.receive(message.from, message.body, out);
            }
            Input::Commands { commands } => commands.obey(out, |line, out| self.obey(line, out)),
            _ => {}
        }
        if self.is_member && self.successor().is_none() {
            self.acknowledge(self.history.len(), out);
        }
    }

    fn deadline(&self) -> Option<Time> {
        (!self.has_stopped).then_some(self.next_tick)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        vec![("received", self.history.len() as u64), ("acknowledged", self.acknowledged as u64)]
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        let position = match (self.predecessor(), self.successor()) {
            _ if self.has_stopped => "stopped",
            _ if !self.is_member => "new, copying the history",
            (None, None) => "head and tail",
            (None, _) => "head",
            (_, None) => "tail",
            _ => "middle",
        };
        let songs = self.songs.iter().map(|(song, url)| format!("{song} = {url}"));
        vec![
            ("position in the chain", position.to_owned()),
            ("received updates", self.history.len().to_string()),
            ("acknowledged updates", self.acknowledged.to_string()),
            ("playlist", listed(songs)),
        ]
    }
}

impl Chain {
    /// Creates a server that is about to join the chain. Server 0 starts the chain.
    pub(crate) fn new(id: u32, flaw: Option<Flaw>) -> Self {
        Self { id, flaw, is_member: id == 0 || flaw == Some(Flaw::Empty), ..Self::default() }
    }

    fn head(&self) -> u32 {
        self.others.keys().copied().fold(self.id, u32::max)
    }

    fn tail(&self) -> u32 {
        self.others.keys().copied().fold(self.id, u32::min)
    }

    fn predecessor(&self) -> Option<u32> {
        self.others.keys().copied().find(|&id| id > self.id)
    }

    fn successor(&self) -> Option<u32> {
        self.others.keys().copied().rfind(|&id| id < self.id)
    }

    /// Executes a command from the master and returns the reply, if any. An update's acknowledgement is not a
    /// reply: it is sent later.
    fn obey(&mut self, line: &str, out: &mut Outbox<ChainMessage>) -> Option<String> {
        if let Some(update) = Update::from_command(line) {
            return self.update(update, out);
        }
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["get", song] => return Some(self.query(song)),
            ["crash"] => self.stop(out),
            ["crashAfterReceiving", ..] => self.crash = Some(Crash::AfterReceiving),
            ["crashAfterSending", ..] => self.crash = Some(Crash::AfterSending),
            _ => return Some(format!("error expected add, delete, get, snapshot or crash, not {line:?}")),
        }
        None
    }

    /// Handles an update from a client. Returns an error reply if the update is rejected.
    fn update(&mut self, update: Update, out: &mut Outbox<ChainMessage>) -> Option<String> {
        if self.head() != self.id {
            return Some(format!("error server {} is the head", self.head()));
        }
        if !self.is_member {
            return Some(COPYING.to_owned());
        }
        if self.flaw == Some(Flaw::Hasty) {
            out.say("ack commit");
        } else if update != Update::Snapshot {
            self.pending.push_back(self.history.len());
        }
        self.append(vec![update], out);
        None
    }

    fn query(&self, song: &str) -> String {
        if self.tail() != self.id && self.flaw != Some(Flaw::Dirty) {
            return format!("error server {} is the tail", self.tail());
        }
        if !self.is_member {
            return COPYING.to_owned();
        }
        format!("resp {}", self.songs.get(song).map_or("NONE", String::as_str))
    }

    fn receive(&mut self, from: u32, body: Body, out: &mut Outbox<ChainMessage>) {
        match body {
            Body::New if self.is_member && self.predecessor() == Some(from) => {
                self.send(from, Body::Updates { skipped: 0, updates: self.history.clone() }, out);
            }
            Body::Status { received, acknowledged } if self.is_member && self.successor() == Some(from) => {
                self.acknowledge(acknowledged.min(self.history.len()), out);
                if received < self.history.len() && self.flaw != Some(Flaw::Careless) {
                    let updates = self.history[received..].to_vec();
                    self.send(from, Body::Updates { skipped: received, updates }, out);
                }
            }
            // This server is new and receives its copy of the history.
            Body::Updates { updates, .. } if !self.is_member && from < self.id => {
                for update in &updates {
                    self.apply(update);
                }
                self.history = updates;
                self.is_member = true;
                self.send_status(out);
            }
            // Skip duplicates. If there is a gap, drop the updates: this server's next status message makes
            // the predecessor retransmit.
            Body::Updates { skipped, mut updates } if self.is_member && from > self.id => {
                if let Some(known) = self.history.len().checked_sub(skipped) {
                    updates.drain(..known.min(updates.len()));
                    self.append(updates, out);
                }
            }
            Body::New | Body::Status { .. } | Body::Updates { .. } => {}
        }
    }

    /// Appends new updates to the history and forwards them to the successor.
    fn append(&mut self, updates: Vec<Update>, out: &mut Outbox<ChainMessage>) {
        if updates.is_empty() {
            return;
        }
        if self.crash == Some(Crash::AfterReceiving) {
            return self.stop(out);
        }
        let skipped = self.history.len();
        for update in &updates {
            self.apply(update);
            self.history.push(update.clone());
            if *update == Update::Snapshot {
                out.say(format!("snapshot {}", self.snapshot()));
            }
        }
        match self.successor() {
            Some(successor) => self.send(successor, Body::Updates { skipped, updates }, out),
            None => self.acknowledge(self.history.len(), out),
        }
        if self.crash == Some(Crash::AfterSending) {
            self.stop(out);
        }
    }

    fn apply(&mut self, update: &Update) {
        match update {
            Update::Add { song, url } => drop(self.songs.insert(song.clone(), url.clone())),
            Update::Delete { song } => drop(self.songs.remove(song)),
            Update::Snapshot => {}
        }
    }

    /// Marks the first `count` updates as acknowledged. Notifies the predecessor, and the clients that
    /// submitted these updates.
    fn acknowledge(&mut self, count: usize, out: &mut Outbox<ChainMessage>) {
        if count <= self.acknowledged {
            return;
        }
        self.acknowledged = count;
        if let Some(predecessor) = self.predecessor() {
            self.send(predecessor, self.status(), out);
        }
        while self.pending.front().is_some_and(|position| *position < count) {
            self.pending.pop_front();
            out.say("ack commit");
        }
    }

    /// Formats the received updates and the acknowledged updates.
    fn snapshot(&self) -> String {
        let show = |updates: &[Update]| -> String {
            let entries = updates.iter().map(|update| match update {
                Update::Add { song, url } => format!("<add:{song}:{url}>"),
                Update::Delete { song } => format!("<delete:{song}>"),
                Update::Snapshot => String::new(),
            });
            entries.collect()
        };
        format!("<{}><{}>", show(&self.history), show(&self.history[..self.acknowledged]))
    }

    fn status(&self) -> Body {
        if self.is_member {
            Body::Status { received: self.history.len(), acknowledged: self.acknowledged }
        } else {
            Body::New
        }
    }

    fn send_status(&self, out: &mut Outbox<ChainMessage>) {
        for id in self.predecessor().into_iter().chain(self.successor()) {
            self.send(id, self.status(), out);
        }
    }

    fn send(&self, to: u32, body: Body, out: &mut Outbox<ChainMessage>) {
        if let Some(&peer) = self.others.get(&to) {
            out.send(peer, ChainMessage { from: self.id, body });
        }
    }

    fn stop(&mut self, out: &mut Outbox<ChainMessage>) {
        self.has_stopped = true;
        out.stop();
    }
}
