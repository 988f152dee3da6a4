//! Anti-entropy: neighbouring nodes in a group compare their message histories and send each other the
//! missing messages. One such comparison is a *round*.
//!
//! **Backdating.** A removed or muted member of a private group can sign new messages with old timestamps. A
//! follower therefore accepts such a user's message only if a member with write permission *vouches* for the
//! message by signing its hash. A member vouches for every such message in their history. Each of those
//! either arrived before the member learned of the removal, or was vouched for by another member.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::codec::Encoded as _;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use sha2::{Digest as _, Sha256};

use super::{Follower, FollowerEvent, Me};
use crate::groups::clock::Moment;
use crate::groups::history::{AHEAD_MS_MAX, Inventory};
use crate::groups::message::Message;
use crate::groups::packet::{Packet, Signed};

#[derive(Debug)]
pub(super) struct Repair {
    rng: Rng,
    neighbours: SortedSet<SocketAddr>,
    /// The neighbours to compare histories with next, each with a flag for whether the link is new.
    next: VecDeque<(SocketAddr, bool)>,
    asked: Option<Round>,
    /// The number of unanswered `Want` packets sent to each neighbour. A `Missed` packet that answers none of
    /// them is ignored.
    senders: SortedMap<SocketAddr, u32>,
    next_at: Time,
    /// The current interval between rounds. It grows as long as no new messages arrive.
    interval: Duration,
    /// The hashes in the latest valid `Vouch` packet.
    vouched: Vec<[u8; 32]>,
}

/// The round in progress: the neighbour and the deadline for its response.
#[derive(Debug)]
struct Round {
    neighbour: SocketAddr,
    until: Time,
    /// The local history's fingerprint (a hash of its message ids) at the start of the round.
    messages: u64,
    /// The neighbour's inventory (the list of messages that it has), which it sends if the fingerprints
    /// differ.
    inventory: Option<Inventory>,
}

/// The bounds of the interval between rounds.
const PERIOD_MIN: Duration = Duration::from_secs(5);
const PERIOD_MAX: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limits of one repair packet. They are needed because verifying each message's signature takes about
/// 0.1 ms and blocks the node.
const MESSAGES_MAX: usize = 200;
const BYTES_MAX: usize = 256 * 1024;
const VOUCH: &[u8] = b"ovid herd vouch";

impl Repair {
    pub(super) fn new(rng: Rng, now: Time) -> Self {
        Self {
            rng,
            neighbours: SortedSet::new(),
            next: VecDeque::new(),
            asked: None,
            senders: SortedMap::new(),
            next_at: now,
            interval: PERIOD_MIN,
            vouched: Vec::new(),
        }
    }

    /// Adds a neighbour, and returns whether it is the only one.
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

    /// Returns whether a `Want` packet sent to this neighbour is still unanswered. If so, marks it as
    /// answered.
    fn is_awaited(&mut self, neighbour: SocketAddr) -> bool {
        let open = self.senders.get_mut(&neighbour).filter(|open| **open > 0);
        open.map(|open| *open -= 1).is_some()
    }

    pub(super) fn is_neighbour(&self, address: SocketAddr) -> bool {
        self.neighbours.contains(&address)
    }

    /// A random neighbour that is not in `asked`.
    pub(super) fn any_neighbour_except(&mut self, asked: &SortedSet<SocketAddr>) -> Option<SocketAddr> {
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

    /// The next neighbour to compare with, and whether the link to it is new.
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

    /// Resets the interval between rounds to its minimum. Called when a new message arrives, since others
    /// sent at about the same time may have been lost.
    pub(super) fn reset_backoff(&mut self, now: Time) {
        self.interval = PERIOD_MIN;
        self.next_at = self.next_at.min(now + self.rng.duration(PERIOD_MIN * 3 / 4, PERIOD_MIN * 5 / 4));
    }

    /// Ends the round and schedules the next one.
    fn done(&mut self, now: Time) {
        self.interval = (self.interval * 2).min(PERIOD_MAX);
        self.asked = None;
        self.next_at = now + self.rng.duration(self.interval * 3 / 4, self.interval * 5 / 4);
    }

    /// Schedules rounds with all other neighbours, since they may lack the messages that were just repaired.
    fn ask_others(&mut self, except: SocketAddr) {
        let is_next = |other: &SocketAddr| self.next.iter().any(|(next, _)| next == other);
        let others = self.neighbours.iter().filter(|other| **other != except && !is_next(other));
        let others: Vec<_> = others.map(|other| (*other, false)).collect();
        self.next.extend(others);
    }

    /// The round in progress, if it is with this neighbour.
    fn asked(&mut self, neighbour: SocketAddr) -> Option<&mut Round> {
        self.asked.as_mut().filter(|asked| asked.neighbour == neighbour)
    }
}

impl Follower {
    /// Starts a round if one is due.
    pub(super) fn compare(&mut self, at: Moment) {
        let Some((neighbour, is_new)) = self.repair.choose(at.now) else { return };
        let until = at.now + RESPONSE_TIMEOUT;
        let messages = self.history.fingerprint();
        self.repair.asked = Some(Round { neighbour, until, messages, inventory: None });
        self.send(
            neighbour,
            &Packet::Compare { messages, settings: self.policy.fingerprint(), unix_ms: at.own_ms, is_new },
        );
    }

    pub(super) fn repair_packet(&mut self, at: Moment, me: &Me, from: SocketAddr, packet: Packet) {
        match packet {
            Packet::Compare { messages, settings, unix_ms, is_new } => {
                self.events.push_back(FollowerEvent::Clock(from, unix_ms));
                if is_new {
                    let people = self.people.for_newcomer(at.unix_ms);
                    self.send(from, &Packet::People(people));
                }
                if settings != self.policy.fingerprint() {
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
                // The neighbour has the same messages, so it cannot supply any missing predecessors. Stop
                // waiting for them, unless the history has changed during the round: a message that arrived
                // in the meantime may depend on one that is still in flight.
                if is_settled && asked.messages == self.history.fingerprint() {
                    self.history.release();
                }
                self.repair.done(at.now);
            }
            Packet::Want(inventory) => self.wanted(at, me, from, inventory),
            Packet::Missed { messages, is_all, is_settled } if self.repair.is_awaited(from) => {
                self.missed(at, from, messages, is_all, is_settled);
            }
            _ => {}
        }
    }

    /// A leaver needs no vouch, because their last messages may still be in their outbox.
    fn needs_vouch(&self, at: Moment, message: &Message) -> bool {
        self.group.is_private() && !self.policy.is_unrestricted(message.id.stream.author, at.unix_ms)
    }

    /// Whether a message from anti-entropy or mail may be accepted. Its author must have had write permission
    /// at its timestamp, and a member must have vouched for it if it could be backdated.
    pub(super) fn is_credible(&self, at: Moment, message: &Message) -> bool {
        self.policy.could_write(message.id.stream.author, message.time_ms)
            && (!self.needs_vouch(at, message) || self.repair.vouched.contains(&hash_of(message)))
    }

    pub(super) fn take_vouch(&mut self, at: Moment, vouch: Signed<Vec<[u8; 32]>>) {
        let is_member = self.policy.may_write(vouch.author, at.unix_ms);
        if is_member && vouch.content.len() <= MESSAGES_MAX && vouch.is_genuine(VOUCH, self.id) {
            self.repair.vouched = vouch.content;
        }
    }

    /// Asks a neighbour for the messages that this follower lacks.
    fn want(&mut self, neighbour: SocketAddr) {
        *self.repair.senders.entry(neighbour).or_default() += 1;
        let inventory = self.history.inventory();
        self.send(neighbour, &Packet::Want(inventory));
    }

    fn wanted(&mut self, at: Moment, me: &Me, from: SocketAddr, inventory: Inventory) {
        let lacking = self.history.beyond(&inventory);
        let mut bytes = 0;
        let fitting = lacking.iter().take(MESSAGES_MAX).take_while(|message| {
            bytes += message.size();
            bytes <= BYTES_MAX
        });
        let messages: Vec<Message> = fitting.map(|message| (***message).clone()).collect();
        let is_all = messages.len() == lacking.len();
        let is_settled = self.history.waiting() == 0;
        let doubtful: Vec<_> = messages.iter().filter(|it| self.needs_vouch(at, it)).map(hash_of).collect();
        if !doubtful.is_empty() {
            self.send(from, &Packet::Vouch(Signed::new(VOUCH, self.id, &me.identity, doubtful)));
        }
        self.send(from, &Packet::Missed { messages, is_all, is_settled });
        // If this node started the round, the neighbour's `Want` means that the histories differ, so send a
        // `Want` in return.
        if let Some(asked) = self.repair.asked(from).filter(|asked| asked.inventory.is_none()) {
            asked.inventory = Some(inventory);
            asked.until = at.now + RESPONSE_TIMEOUT;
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
        // A message is rejected if the setting that admits its author has not arrived yet, or if the local
        // clock is behind. It may be accepted later, so its successors must keep waiting for it.
        let is_acceptable =
            |it: &Message| self.is_credible(at, it) && it.time_ms <= at.unix_ms + AHEAD_MS_MAX;
        let is_gone = |author| self.policy.is_removed(author) || self.policy.has_left(author);
        let is_settled =
            is_settled && messages.iter().all(|it| is_gone(it.id.stream.author) || is_acceptable(it));
        let new = messages.into_iter().filter(|message| self.take(at, message.clone(), true)).count();
        if new > 0 {
            self.repair.ask_others(from);
        }
        let Some(asked) = self.repair.asked(from).filter(|asked| asked.inventory.is_some()) else { return };
        if is_all || new == 0 {
            // This node now has all of the neighbour's messages. Any that the neighbour has shown to its user
            // can be shown here too, without waiting for missing predecessors.
            if let Some(inventory) = asked.inventory.take().filter(|_| is_all && is_settled) {
                self.history.release_all_in(&inventory);
            }
            return self.repair.done(at.now);
        }
        asked.until = at.now + RESPONSE_TIMEOUT;
        self.want(from);
    }
}

fn hash_of(message: &Message) -> [u8; 32] {
    Sha256::digest(message.encoded()).into()
}
