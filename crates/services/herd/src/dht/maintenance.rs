//! Periodic maintenance. Once per second, a node bootstraps if necessary, pings contacts, refreshes buckets,
//! and republishes and replicates the records that are due.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;

use super::id::{Node, ShortId};
use super::inbound::SIGNATURES_PER_SECOND;
use super::packet::Rpc;
use super::ranges::may_share_owner;
use super::requests::Purpose;
use super::search::LookupGoal;
use super::{Dht, DhtEvent};

#[derive(Debug)]
pub(super) struct Maintenance {
    pub(super) next_at: Time,
    /// The time of the next ping to the bootstrap nodes.
    bootstrap_at: Time,
    /// The bootstrap node that answered last, until it misses a request.
    anchor: Option<SocketAddr>,
    /// The pause between bootstrap pings. It grows while a joined node gets no answer.
    bootstrap_pause: Duration,
    /// The time of the next refresh of a bucket that is not full.
    fill_at: Time,
    expire_at: Time,
    /// The time of the next lookup of the node's neighbours.
    refresh_at: Time,
    state: State,
    /// The number of bootstrap pings that have not been answered and are not yet overdue.
    bootstrap_pending: usize,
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
const BOOTSTRAP_RETRY: Duration = Duration::from_secs(3);
/// The longest pause between a joined node's bootstrap pings, which let a partitioned DHT merge again.
const BOOTSTRAP_INTERVAL: Duration = Duration::from_secs(300);
const BOOTSTRAP_FANOUT: usize = 3;
const FILL_INTERVAL: Duration = Duration::from_secs(15);
/// The delay from joining to the first neighbour refresh. Later ones follow at `REFRESH_INTERVAL`.
const REFRESH_FIRST: Duration = Duration::from_secs(60);
const REFRESH_INTERVAL: Duration = Duration::from_mins(15);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(10);
/// How many nodes from the buckets' replacement caches are pinged per second. Those that respond can become
/// contacts.
const VERIFIED_PER_SECOND: usize = 4;

impl Maintenance {
    pub(super) fn new(now: Time) -> Self {
        Self {
            next_at: now,
            bootstrap_at: now,
            anchor: None,
            bootstrap_pause: BOOTSTRAP_RETRY,
            fill_at: now + FILL_INTERVAL,
            expire_at: now + EXPIRE_INTERVAL,
            refresh_at: now,
            state: State::Alone,
            bootstrap_pending: 0,
            signatures_left: SIGNATURES_PER_SECOND,
            own_address: OwnAddress::default(),
        }
    }

    pub(super) fn bootstrap_node_answered(&mut self, address: SocketAddr) {
        (self.anchor, self.bootstrap_pause) = (Some(address), BOOTSTRAP_INTERVAL);
    }

    /// A node that loses its bootstrap node may be in a partition, whose sides soon forget each other.
    pub(super) fn silent(&mut self, now: Time, address: SocketAddr) {
        if self.anchor.take_if(|anchor| *anchor == address).is_some() {
            self.bootstrap_pause = BOOTSTRAP_RETRY;
            self.bootstrap_at = self.bootstrap_at.min(now + BOOTSTRAP_RETRY);
        }
    }
}

impl Dht {
    /// Whether the node knows its neighbours, the nodes whose ids are closest to its own.
    pub(crate) fn has_joined(&self) -> bool {
        self.maintenance.state == State::Joined
    }

    pub(super) fn maintenance(&mut self, now: Time) {
        self.maintenance.next_at = now + INTERVAL;
        self.maintenance.signatures_left = SIGNATURES_PER_SECOND;
        if self.maintenance.state == State::Joined && self.table.is_empty() {
            self.maintenance.state = State::Alone;
            self.maintenance.bootstrap_at = now;
            self.events.push_back(DhtEvent::Alone);
        }
        if self.maintenance.bootstrap_pending == 0 {
            // If the node is alone, try to join: another node may have contacted it since the last attempt.
            self.join(now);
        }
        if now >= self.maintenance.bootstrap_at {
            self.ping_bootstrap_nodes(now);
        }
        for contact in self.table.due_for_check(now) {
            self.send_request(now, contact, Rpc::Ping, Purpose::Check);
        }
        for replacement in self.table.replacements_to_verify(VERIFIED_PER_SECOND) {
            self.send_request(now, replacement, Rpc::Ping, Purpose::Check);
        }
        if now >= self.maintenance.fill_at {
            self.maintenance.fill_at = now + FILL_INTERVAL;
            let buckets = self.table.buckets_to_fill();
            if let Some(&bucket) = self.rng.pick(&buckets) {
                self.fill(now, bucket);
            }
        }
        if self.has_joined() && now >= self.maintenance.refresh_at {
            self.maintenance.refresh_at =
                now + self.rng.duration(REFRESH_INTERVAL / 2, REFRESH_INTERVAL * 3 / 2);
            self.refresh_neighbours(now);
        }
        if now >= self.maintenance.expire_at {
            self.maintenance.expire_at = now + EXPIRE_INTERVAL;
            self.store.expire(now);
        }
        self.publish_due(now);
        self.list_due(now);
        self.replicate(now);
    }

    /// Adds a newly discovered bootstrap node and pings it immediately.
    pub(crate) fn add_contact(&mut self, now: Time, address: SocketAddr) {
        if self.settings.contacts.contains(&address) {
            return;
        }
        if self.settings.contacts.len() >= CONTACTS_MAX {
            self.settings.contacts.remove(0);
        }
        self.settings.contacts.push(address);
        self.maintenance.bootstrap_pending += 1;
        self.send_request(now, Node { short_id: ShortId::default(), address }, Rpc::Ping, Purpose::Bootstrap);
    }

    fn ping_bootstrap_nodes(&mut self, now: Time) {
        let longest = if self.has_joined() { BOOTSTRAP_INTERVAL } else { BOOTSTRAP_RETRY };
        let pause = longest.min(self.maintenance.bootstrap_pause * 2);
        self.maintenance.bootstrap_pause = pause;
        self.maintenance.bootstrap_at = now + self.rng.duration(pause / 2, pause * 3 / 2);
        let mut contacts = self.settings.contacts.clone();
        self.rng.shuffle(&mut contacts);
        contacts.truncate(BOOTSTRAP_FANOUT);
        self.maintenance.bootstrap_pending = contacts.len();
        for address in contacts {
            self.send_request(
                now,
                Node { short_id: ShortId::default(), address },
                Rpc::Ping,
                Purpose::Bootstrap,
            );
        }
    }

    /// Called when a bootstrap ping is answered or becomes overdue. The node waits for all of these pings
    /// before it joins. Otherwise every path of its first lookup would start at the fastest responder, which
    /// may be malicious.
    pub(super) fn bootstrap_ping_ended(&mut self, now: Time) {
        self.maintenance.bootstrap_pending = self.maintenance.bootstrap_pending.saturating_sub(1);
        if self.maintenance.bootstrap_pending == 0 {
            self.join(now);
        }
    }

    /// Looks up this node's own id, provided that the routing table has a contact. The lookup introduces the
    /// node to its neighbours.
    fn join(&mut self, now: Time) {
        if self.maintenance.state == State::Alone && !self.table.is_empty() {
            self.maintenance.state = State::Joining;
            self.start_lookup(now, self.key.id(), LookupGoal::Join, &[]);
        }
    }

    /// Handles the end of the lookup for this node's own id.
    pub(super) fn joined(&mut self, now: Time) {
        if self.table.is_empty() {
            self.maintenance.state = State::Alone;
            return;
        }
        if self.maintenance.state == State::Joined {
            return;
        }
        self.maintenance.state = State::Joined;
        self.maintenance.refresh_at = now + REFRESH_FIRST;
        self.maintenance.bootstrap_at = now + self.maintenance.bootstrap_pause;
        self.events.push_back(DhtEvent::Joined);
        // Kademlia, section 2.3: refresh all buckets farther away than the closest neighbour. One request per
        // bucket is enough, because a response lists as many nodes as a bucket holds.
        for bucket in self.table.buckets_to_fill() {
            self.fill(now, bucket);
        }
    }

    fn fill(&mut self, now: Time, bucket: u32) {
        let target = self.key.id().random_with_prefix(bucket, &mut self.rng);
        if let Some(&node) = self.table.closest(target, 1).first() {
            self.send_request(now, node, Rpc::FindNode { target }, Purpose::Fill);
        }
    }
}

/// This node's external address, as observed by its peers.
#[derive(Debug, Default)]
pub(super) struct OwnAddress {
    known: Option<SocketAddr>,
    /// The addresses that peers most recently reported. All peers in one address range (a /24 or /48 prefix)
    /// share one vote.
    votes: VecDeque<(SocketAddr, SocketAddr)>,
}

const VOTES_MAX: usize = 5;

impl OwnAddress {
    /// Records the address at which the peer `by` sees this node. Returns that address if it is new and a
    /// majority of the recent observations agree on it.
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
