//! What a node does each second: it joins, checks its contacts, fills its buckets, and publishes and copies what is due.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;

use super::answering::SIGNATURES_A_SECOND;
use super::id::{Half, Node};
use super::packet::Question;
use super::ranges::may_share_owner;
use super::requests::Purpose;
use super::searching::Aim;
use super::{Dht, DhtEvent};

#[derive(Debug)]
pub(super) struct Upkeep {
    pub(super) next_at: Time,
    /// When the contacts of the settings are greeted again.
    greet_at: Time,
    /// When an incomplete bucket is filled next.
    fill_at: Time,
    expire_at: Time,
    /// When the node looks for its neighbours again.
    refresh_at: Time,
    state: State,
    /// How many of the greeted contacts may still answer soon.
    greeted: usize,
    pub(super) signatures_left: u32,
    pub(super) own_address: OwnAddress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Nobody has answered yet, or nobody does any more.
    Alone,
    /// It looks for its neighbours.
    Joining,
    Joined,
}

/// How many nodes to join through are remembered.
const CONTACTS_MAX: usize = 64;
const INTERVAL: Duration = Duration::from_secs(1);
/// How often contacts are greeted while nobody answers.
const GREET_AGAIN: Duration = Duration::from_secs(3);
/// How often a node that has joined greets its contacts, so that two tables which have lost each other become one.
const GREET_JOINED: Duration = Duration::from_secs(300);
const GREETED_AT_ONCE: usize = 3;
const FILL_INTERVAL: Duration = Duration::from_secs(15);
/// How long after joining a node looks for its neighbours again, and how often later.
const REFRESH_FIRST: Duration = Duration::from_secs(60);
const REFRESH_INTERVAL: Duration = Duration::from_secs(900);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(10);
/// How many spares are asked in a second whether they become contacts.
const PROVED_A_SECOND: usize = 4;

impl Upkeep {
    pub(super) fn new(now: Time) -> Self {
        Self {
            next_at: now,
            greet_at: now,
            fill_at: now + FILL_INTERVAL,
            expire_at: now + EXPIRE_INTERVAL,
            refresh_at: now,
            state: State::Alone,
            greeted: 0,
            signatures_left: SIGNATURES_A_SECOND,
            own_address: OwnAddress::default(),
        }
    }
}

impl Dht {
    /// Whether the node knows its neighbours.
    pub fn has_joined(&self) -> bool {
        self.upkeep.state == State::Joined
    }

    pub(super) fn upkeep(&mut self, now: Time) {
        self.upkeep.next_at = now + INTERVAL;
        self.upkeep.signatures_left = SIGNATURES_A_SECOND;
        if self.upkeep.state == State::Joined && self.table.is_empty() {
            self.upkeep.state = State::Alone;
            self.upkeep.greet_at = now;
            self.events.push_back(DhtEvent::Alone);
        }
        if self.upkeep.greeted == 0 {
            // Perhaps another node has come to this one.
            self.join(now);
        }
        if now >= self.upkeep.greet_at {
            self.greet(now);
        }
        for contact in self.table.due_for_check(now) {
            self.ask(now, contact, Question::Ping, Purpose::Check);
        }
        for spare in self.table.spares_to_prove(PROVED_A_SECOND) {
            self.ask(now, spare, Question::Ping, Purpose::Check);
        }
        if now >= self.upkeep.fill_at {
            self.upkeep.fill_at = now + FILL_INTERVAL;
            let buckets = self.table.buckets_to_fill();
            if let Some(&bucket) = self.rng.pick(&buckets) {
                self.fill(now, bucket);
            }
        }
        if self.has_joined() && now >= self.upkeep.refresh_at {
            self.upkeep.refresh_at = now + self.rng.duration(REFRESH_INTERVAL / 2, REFRESH_INTERVAL * 3 / 2);
            self.refresh_neighbours(now);
        }
        if now >= self.upkeep.expire_at {
            self.upkeep.expire_at = now + EXPIRE_INTERVAL;
            self.store.expire(now);
        }
        self.publish_due(now);
        self.list_due(now);
        self.replicate(now);
    }

    /// Adds a node to join through, which was found meanwhile. It is greeted at once.
    pub fn add_contact(&mut self, now: Time, address: SocketAddr) {
        if self.settings.contacts.contains(&address) {
            return;
        }
        if self.settings.contacts.len() >= CONTACTS_MAX {
            self.settings.contacts.remove(0);
        }
        self.settings.contacts.push(address);
        self.upkeep.greeted += 1;
        self.ask(now, Node { half: Half::default(), address }, Question::Ping, Purpose::Greet);
    }

    fn greet(&mut self, now: Time) {
        let pause = if self.upkeep.state == State::Joined { GREET_JOINED } else { GREET_AGAIN };
        self.upkeep.greet_at = now + self.rng.duration(pause / 2, pause * 3 / 2);
        let mut contacts = self.settings.contacts.clone();
        self.rng.shuffle(&mut contacts);
        contacts.truncate(GREETED_AT_ONCE);
        self.upkeep.greeted = contacts.len();
        for address in contacts {
            self.ask(now, Node { half: Half::default(), address }, Question::Ping, Purpose::Greet);
        }
    }

    /// A greeted contact has answered, or takes long. The node joins when that holds for all: with the first one alone, which may be hostile, all
    /// paths of its first lookup would begin there.
    pub(super) fn greeting_ended(&mut self, now: Time) {
        self.upkeep.greeted = self.upkeep.greeted.saturating_sub(1);
        if self.upkeep.greeted == 0 {
            self.join(now);
        }
    }

    /// Looks for the own place, if this node knows others. That introduces it to its neighbours.
    fn join(&mut self, now: Time) {
        if self.upkeep.state == State::Alone && !self.table.is_empty() {
            self.upkeep.state = State::Joining;
            self.start_lookup(now, self.key.id(), Aim::Join, &[]);
        }
    }

    /// The lookup of the own place has ended.
    pub(super) fn joined(&mut self, now: Time) {
        if self.table.is_empty() {
            self.upkeep.state = State::Alone;
            return;
        }
        if self.upkeep.state == State::Joined {
            return;
        }
        self.upkeep.state = State::Joined;
        self.upkeep.refresh_at = now + REFRESH_FIRST;
        self.upkeep.greet_at = now + GREET_JOINED;
        self.events.push_back(DhtEvent::Joined);
        // Kademlia, section 2.3: it refreshes all buckets further away than its closest neighbour. One question for each is enough: its answer
        // names as many nodes as a bucket has.
        for bucket in self.table.buckets_to_fill() {
            self.fill(now, bucket);
        }
    }

    fn fill(&mut self, now: Time, bucket: u32) {
        let place = self.key.id().somewhere_at(bucket, &mut self.rng);
        if let Some(&node) = self.table.closest(place, 1).first() {
            self.ask(now, node, Question::Nodes { place }, Purpose::Fill);
        }
    }
}

/// The address of this node, as others see it.
#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    known: Option<SocketAddr>,
    /// What the last ones have said. Each owner of addresses has one vote.
    votes: VecDeque<(SocketAddr, SocketAddr)>,
}

const VOTES_MAX: usize = 5;

impl OwnAddress {
    /// Returns the address if most of the last nodes agree on another one than before.
    pub(super) fn seen(&mut self, by: SocketAddr, address: SocketAddr) -> Option<SocketAddr> {
        self.votes.retain(|(voter, _)| !may_share_owner(*voter, by));
        if self.votes.len() >= VOTES_MAX {
            self.votes.pop_front();
        }
        self.votes.push_back((by, address));
        let votes = self.votes.iter().filter(|(_, seen)| *seen == address).count();
        if self.known == Some(address) || votes <= VOTES_MAX / 2 {
            return None;
        }
        self.known = Some(address);
        Some(address)
    }
}
