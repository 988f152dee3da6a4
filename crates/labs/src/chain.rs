//! A table of songs that survives as long as one of its servers does: the agent `chain`.
//!
//! The living servers form a **chain** in the order of their ids. The highest is the head, the lowest the tail.
//! - *Updates* go to the head, which numbers them. Each server receives them from its predecessor, in order, and passes
//!   them on to its successor.
//! - What the tail has received, all have: it is **acknowledged**. The tail says so to its predecessor, and so on up to
//!   the head, which tells the user.
//! - *Queries* go to the tail. It knows no other updates than acknowledged ones.
//!
//! **The update propagation invariant.** The history of a server is a prefix of its predecessor's. This is why crashes
//! are simple:
//! - The *head* crashes: its successor knows the longest remaining history, and becomes the head. Updates that only the
//!   old head knew are lost, but nobody has acknowledged them.
//! - The *tail* crashes: its predecessor becomes the tail. All that it has received is now acknowledged.
//! - *Another* server crashes: its neighbours become neighbours. The lower one says how much it has received, and the
//!   higher one sends the rest.
//!
//! **New servers** have the highest id. They copy the history of the head, and then become the head themselves.
//!
//! **The failure model.** Servers stop when they crash, do not return, and the others notice. Links lose nothing. One
//! server joins or crashes at a time: the next change comes when all know of the last one.
//!
//! Source: van Renesse and Schneider, "Chain Replication for Supporting High Throughput and Availability" (OSDI 2004).
//! We differ in two points. There a master knows who is alive; here the links tell. There new servers join at the tail.

pub mod sim;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use ovid_agent::text::listed;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Configure, Input, JsonMessage, Mistake, Outbox, Peer, Setup};
use serde::{Deserialize, Serialize};

/// What passes down the chain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Update {
    /// Sets the address of a song.
    Add { song: String, url: String },
    /// Removes a song.
    Delete { song: String },
    /// Each server shows its history when it receives this.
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
    /// The update that a line of the master asks for, if it does.
    pub(crate) fn of_command(line: &str) -> Option<Self> {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["add", song, url] => Some(Self::Add { song: song.to_owned(), url: url.to_owned() }),
            // The course's master also passes on `delete SONG URL`.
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
    /// The other living servers, by their id.
    pub(crate) others: BTreeMap<u32, Peer>,
    /// Whether this server has the history. Until then it is not a part of the chain.
    pub(crate) is_member: bool,
    /// All updates that this server has received, in order.
    pub(crate) history: Vec<Update>,
    /// The number of updates at the start of the history that the tail has received.
    pub(crate) acknowledged: usize,
    songs: BTreeMap<String, String>,
    /// Where the updates of this server's users are in the history, as far as they are not acknowledged.
    asked: VecDeque<usize>,
    crash: Option<Crash>,
    pub(crate) has_stopped: bool,
    next_tick: Time,
    ticks: u32,
}

/// The master wants this server to crash at the next update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Crash {
    AfterReceiving,
    AfterSending,
}

/// A deliberate mistake, for wrong submissions and for tests of the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// The head does not wait for the tail before it acknowledges an update.
    Hasty,
    /// A server answers queries although it is not the tail.
    Dirty,
    /// A new head begins with an empty history.
    Empty,
    /// A server does not care for what its new successor has missed.
    Careless,
}

/// How often a server tells its neighbours its status. So it also notices dead ones whose link seems to be up.
const PERIOD: Duration = Duration::from_millis(100);
/// A new server that has found no older one after so many periods begins a new chain. Living servers have to answer faster.
const LONELY_TICKS: u32 = 30;
/// The answer of a new server.
const COPYING: &str = "error this server is still copying the history";

impl Configure for Chain {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        // There is no limit for the number of servers.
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
                self.next_tick = now + PERIOD;
                self.ticks = self.ticks.saturating_add(1);
                self.is_member |= self.successor().is_none() && self.ticks > LONELY_TICKS;
                self.greet_neighbours(out);
            }
            // The server at the other end learns the id of this one.
            Input::LinkUp { peer, .. } => out.send(peer, ChainMessage { from: self.id, body: self.status() }),
            Input::LinkDown { peer, .. } => {
                self.others.retain(|_, other| *other != peer);
                self.greet_neighbours(out);
            }
            Input::Message { from, message, .. } => {
                if self.others.insert(message.from, from).is_none() {
                    self.greet_neighbours(out);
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
        let place = match (self.predecessor(), self.successor()) {
            _ if self.has_stopped => "stopped",
            _ if !self.is_member => "new, copies the history",
            (None, None) => "head and tail",
            (None, _) => "head",
            (_, None) => "tail",
            _ => "middle",
        };
        let songs = self.songs.iter().map(|(song, url)| format!("{song} = {url}"));
        vec![
            ("place in the chain", place.to_owned()),
            ("received updates", self.history.len().to_string()),
            ("of these at the tail", self.acknowledged.to_string()),
            ("playlist", listed(songs)),
        ]
    }
}

impl Chain {
    /// A server that is about to join the chain. Server 0 is the first one.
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

    /// Obeys a line of the master, and returns the answer. Acknowledgements are no answers: they come later.
    fn obey(&mut self, line: &str, out: &mut Outbox<ChainMessage>) -> Option<String> {
        if let Some(update) = Update::of_command(line) {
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

    /// A user wants an update. Returns what is wrong, if anything is.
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
            self.asked.push_back(self.history.len());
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
            // The copy for a new server.
            Body::Updates { updates, .. } if !self.is_member && from < self.id => {
                for update in &updates {
                    self.apply(update);
                }
                self.history = updates;
                self.is_member = true;
                self.greet_neighbours(out);
            }
            // Some updates may come twice. If some are missing, the predecessor learns it from the next status.
            Body::Updates { skipped, mut updates } if self.is_member && from > self.id => {
                if let Some(known) = self.history.len().checked_sub(skipped) {
                    updates.drain(..known.min(updates.len()));
                    self.append(updates, out);
                }
            }
            Body::New | Body::Status { .. } | Body::Updates { .. } => {}
        }
    }

    /// Appends new updates to the history, and passes them on.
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

    /// The first `count` updates are acknowledged. The predecessor has to know, and the users who asked for them.
    fn acknowledge(&mut self, count: usize, out: &mut Outbox<ChainMessage>) {
        if count <= self.acknowledged {
            return;
        }
        self.acknowledged = count;
        if let Some(predecessor) = self.predecessor() {
            self.send(predecessor, self.status(), out);
        }
        while self.asked.front().is_some_and(|place| *place < count) {
            self.asked.pop_front();
            out.say("ack commit");
        }
    }

    /// What has been received, and what is acknowledged.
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

    fn greet_neighbours(&self, out: &mut Outbox<ChainMessage>) {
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
