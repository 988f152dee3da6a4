//! Neighbours compare what they have, and send each other what is missing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;

use super::{Follower, FollowerEvent};
use crate::groups::clock::Moment;
use crate::groups::history::Inventory;
use crate::groups::message::Message;
use crate::groups::packet::Packet;

#[derive(Debug)]
pub(super) struct Repair {
    rng: Rng,
    neighbours: BTreeSet<SocketAddr>,
    /// Neighbours to ask soon, and whether they are new.
    next: VecDeque<(SocketAddr, bool)>,
    asked: Option<Asked>,
    /// How often neighbours were asked for messages and have not answered. Others send none.
    senders: BTreeMap<SocketAddr, u32>,
    next_at: Time,
    /// How long nothing was missing.
    quiet: Duration,
}

/// The neighbour that is asked, and until when it may answer.
#[derive(Debug)]
struct Asked {
    neighbour: SocketAddr,
    until: Time,
    /// The fingerprint of the messages here when it was asked.
    messages: u64,
    /// What it has, if that is not the same. Then it sends what is missing here.
    inventory: Option<Inventory>,
}

/// How often a follower compares, at first and after a long time without a difference.
const PERIOD_MIN: Duration = Duration::from_secs(5);
const PERIOD_MAX: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(5);
/// How much is sent at once. Checking a signature takes a tenth of a millisecond, and meanwhile the node does nothing else.
const MESSAGES_MAX: usize = 200;
const BYTES_MAX: usize = 256 * 1024;

impl Repair {
    pub(super) fn new(rng: Rng, now: Time) -> Self {
        Self {
            rng,
            neighbours: BTreeSet::new(),
            next: VecDeque::new(),
            asked: None,
            senders: BTreeMap::new(),
            next_at: now,
            quiet: PERIOD_MIN,
        }
    }

    /// Returns whether this is the only neighbour.
    pub(super) fn link_up(&mut self, neighbour: SocketAddr) -> bool {
        self.neighbours.insert(neighbour);
        self.next.push_back((neighbour, true));
        self.neighbours.len() == 1
    }

    pub(super) fn link_down(&mut self, neighbour: SocketAddr) {
        self.neighbours.remove(&neighbour);
        self.senders.remove(&neighbour);
        self.next.retain(|(next, _)| *next != neighbour);
        self.asked.take_if(|asked| asked.neighbour == neighbour);
    }

    /// Whether a neighbour answers a request for messages now.
    fn is_awaited(&mut self, neighbour: SocketAddr) -> bool {
        let open = self.senders.get_mut(&neighbour).filter(|open| **open > 0);
        open.map(|open| *open -= 1).is_some()
    }

    pub(super) fn is_neighbour(&self, address: SocketAddr) -> bool {
        self.neighbours.contains(&address)
    }

    /// A neighbour by chance that is not among these.
    pub(super) fn any_neighbour_except(&mut self, asked: &BTreeSet<SocketAddr>) -> Option<SocketAddr> {
        let others: Vec<SocketAddr> = self.neighbours.difference(asked).copied().collect();
        self.rng.pick(&others).copied()
    }

    pub(super) fn has_neighbours(&self) -> bool {
        !self.neighbours.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        if self.neighbours.is_empty() {
            return None;
        }
        let next_at = if self.next.is_empty() { self.next_at } else { Time::ZERO };
        Some(self.asked.as_ref().map_or(next_at, |asked| asked.until))
    }

    /// The next neighbour to compare with, and whether it is a new one.
    fn choose(&mut self, now: Time) -> Option<(SocketAddr, bool)> {
        if self.asked.as_ref().is_some_and(|asked| asked.until > now) {
            return None;
        }
        self.asked = None;
        if let Some(next) = self.next.pop_front() {
            return Some(next);
        }
        if self.next_at > now || self.neighbours.is_empty() {
            return None;
        }
        let place = self.rng.index(self.neighbours.len());
        self.neighbours.iter().nth(place).map(|neighbour| (*neighbour, false))
    }

    /// A message has come, so others may be missing.
    pub(super) fn hurry(&mut self, now: Time) {
        self.quiet = PERIOD_MIN;
        self.next_at = self.next_at.min(now + self.rng.duration(PERIOD_MIN * 3 / 4, PERIOD_MIN * 5 / 4));
    }

    /// The neighbour has answered completely.
    fn done(&mut self, now: Time) {
        self.quiet = (self.quiet * 2).min(PERIOD_MAX);
        self.asked = None;
        self.next_at = now + self.rng.duration(self.quiet * 3 / 4, self.quiet * 5 / 4);
    }

    /// A neighbour has sent what was missing here. It may be missing at the others, too.
    fn ask_others(&mut self, except: SocketAddr) {
        let is_next = |other: &SocketAddr| self.next.iter().any(|(next, _)| next == other);
        let others = self.neighbours.iter().filter(|other| **other != except && !is_next(other));
        let others: Vec<_> = others.map(|other| (*other, false)).collect();
        self.next.extend(others);
    }

    /// The neighbour's part in what this follower has asked for, if it is the one that was asked.
    fn asked(&mut self, neighbour: SocketAddr) -> Option<&mut Asked> {
        self.asked.as_mut().filter(|asked| asked.neighbour == neighbour)
    }
}

impl Follower {
    /// Compares with a neighbour if it is time to do so.
    pub(super) fn compare(&mut self, at: Moment) {
        let Some((neighbour, is_new)) = self.repair.choose(at.now) else { return };
        let until = at.now + PATIENCE;
        let messages = self.history.fingerprint();
        self.repair.asked = Some(Asked { neighbour, until, messages, inventory: None });
        self.send(
            neighbour,
            &Packet::Compare { messages, settings: self.charter.fingerprint(), unix_ms: at.own_ms, is_new },
        );
    }

    pub(super) fn repair_packet(&mut self, at: Moment, from: SocketAddr, packet: Packet) {
        match packet {
            Packet::Compare { messages, settings, unix_ms, is_new } => {
                self.events.push_back(FollowerEvent::Clock(from, unix_ms));
                if is_new {
                    let people = self.people.for_newcomer(at.unix_ms);
                    self.send(from, &Packet::People(people));
                }
                if settings != self.charter.fingerprint() {
                    self.send_settings(from, true);
                }
                if messages == self.history.fingerprint() {
                    self.send(from, &Packet::Same { is_settled: self.history.waiting() == 0 });
                } else {
                    self.want(from);
                }
            }
            Packet::Same { is_settled } => {
                let Some(asked) = self.repair.asked(from) else { return };
                // A message that has come since the question may wait for one that is on its way.
                if is_settled && asked.messages == self.history.fingerprint() {
                    self.history.release();
                }
                self.repair.done(at.now);
            }
            Packet::Want(inventory) => self.wanted(at, from, inventory),
            Packet::Missed { messages, is_all, is_settled } if self.repair.is_awaited(from) => {
                self.missed(at, from, messages, is_all, is_settled);
            }
            _ => {}
        }
    }

    /// Asks a neighbour for the messages that are missing here.
    fn want(&mut self, neighbour: SocketAddr) {
        *self.repair.senders.entry(neighbour).or_default() += 1;
        let inventory = self.history.inventory();
        self.send(neighbour, &Packet::Want(inventory));
    }

    fn wanted(&mut self, at: Moment, from: SocketAddr, inventory: Inventory) {
        let lacking = self.history.beyond(&inventory);
        let mut bytes = 0;
        let fitting = lacking.iter().take(MESSAGES_MAX).take_while(|message| {
            bytes += message.size();
            bytes <= BYTES_MAX
        });
        let messages: Vec<Message> = fitting.map(|message| (***message).clone()).collect();
        let is_all = messages.len() == lacking.len();
        let is_settled = self.history.waiting() == 0;
        self.send(from, &Packet::Missed { messages, is_all, is_settled });
        // The neighbour was asked whether it has the same, and it has not.
        if let Some(asked) = self.repair.asked(from).filter(|asked| asked.inventory.is_none()) {
            asked.inventory = Some(inventory);
            asked.until = at.now + PATIENCE;
            self.want(from);
        }
    }

    fn missed(
        &mut self,
        at: Moment,
        from: SocketAddr,
        messages: Vec<Message>,
        is_all: bool,
        is_settled: bool,
    ) {
        let new = messages.into_iter().filter(|message| self.take(at, message.clone(), true)).count();
        if new > 0 {
            self.repair.ask_others(from);
        }
        let Some(asked) = self.repair.asked(from).filter(|asked| asked.inventory.is_some()) else { return };
        if is_all || new == 0 {
            // What the neighbour has shown need not wait here, since all that it has is here.
            if let Some(inventory) = asked.inventory.take().filter(|_| is_all && is_settled) {
                self.history.release_all_in(&inventory);
            }
            return self.repair.done(at.now);
        }
        asked.until = at.now + PATIENCE;
        self.want(from);
    }
}
