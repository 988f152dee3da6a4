//! Periodic maintenance. Once per second, a node bootstraps if necessary, pings contacts, refreshes buckets,
//! and republishes and replicates the records that are due.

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
    /// When the bootstrap nodes are pinged next.
    greet_at: Time,
    /// When an incomplete bucket is refreshed next.
    fill_at: Time,
    expire_at: Time,
    /// When the node next looks up its neighbours.
    refresh_at: Time,
    state: State,
    /// The number of bootstrap pings that are neither answered nor slow yet.
    greeted: usize,
    pub(super) signatures_left: u32,
    pub(super) own_address: OwnAddress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The node has no responsive contact.
    Alone,
    /// The node is looking up its own id.
    Joining,
    Joined,
}

/// The maximum number of remembered bootstrap nodes.
const CONTACTS_MAX: usize = 64;
const INTERVAL: Duration = Duration::from_secs(1);
/// How often the bootstrap nodes are pinged until the node has joined.
const GREET_AGAIN: Duration = Duration::from_secs(3);
/// How often a joined node pings its bootstrap nodes, so that a partitioned DHT merges again.
const GREET_JOINED: Duration = Duration::from_secs(300);
const GREETED_AT_ONCE: usize = 3;
const FILL_INTERVAL: Duration = Duration::from_secs(15);
/// The delay from joining to the first neighbour refresh, and the interval between later ones.
const REFRESH_FIRST: Duration = Duration::from_secs(60);
const REFRESH_INTERVAL: Duration = Duration::from_secs(900);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(10);
/// How many replacements are pinged per second in order to become contacts.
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
            // Another node may have contacted this one in the meantime.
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

    /// Adds a newly discovered bootstrap node and pings it immediately.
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

    /// Called when a bootstrap ping is answered or becomes slow. The node waits for all of these pings before
    /// it joins. Otherwise every path of its first lookup would start at the fastest responder, which may be
    /// malicious.
    pub(super) fn greeting_ended(&mut self, now: Time) {
        self.upkeep.greeted = self.upkeep.greeted.saturating_sub(1);
        if self.upkeep.greeted == 0 {
            self.join(now);
        }
    }

    /// Looks up this node's own id once it has a contact. The lookup introduces the node to its neighbours.
    fn join(&mut self, now: Time) {
        if self.upkeep.state == State::Alone && !self.table.is_empty() {
            self.upkeep.state = State::Joining;
            self.start_lookup(now, self.key.id(), Aim::Join, &[]);
        }
    }

    /// Handles the end of the lookup for this node's own id.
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
        // Kademlia, section 2.3: refresh all buckets farther away than the closest neighbour. One request per
        // bucket is enough, because a response lists k nodes.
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

/// This node's external address, as observed by its peers.
#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    known: Option<SocketAddr>,
    /// The most recent observations. Each address range has one vote.
    votes: VecDeque<(SocketAddr, SocketAddr)>,
}

const VOTES_MAX: usize = 5;

impl OwnAddress {
    /// Records an observation. Returns the address if most recent peers now agree on a new one.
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
