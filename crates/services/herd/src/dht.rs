//! A Kademlia distributed hash table (DHT), hardened as in S/Kademlia.
//!
//! **Problem.** Nodes need to find each other by a shared name, such as the name of a group, without a
//! server. There are thousands of nodes, each may stay online for only minutes, and some nodes are malicious.
//!
//! **State.** A node's 256-bit id ([`id`]) is the hash of its public key ([`keys`]). Its routing table
//! ([`table`]) covers the id space most densely near its own id. The node stores the records whose keys are
//! close to its id ([`store`]).
//!
//! **Messages** ([`packet`]). The RPCs are Kademlia's: `Ping`, `FindNode`, `FindValue` and `Store`. A
//! [`lookup`] iteratively queries nodes that are closer and closer to its target.
//!
//! **Records** ([`record`]) are signed by their publisher. Two mechanisms keep a record available: the
//! publisher republishes it ([`publication`]), and the nodes that hold it replicate it to any node that
//! becomes one of the closest to its key ([`replication`]). Only republishing extends a record's lifetime.
//!
//! **The group directory**, which lists the names of all chat groups, is spread over many keys, because a
//! single key would be a hot spot ([`groups`]).
//!
//! **Invariants.**
//! - A node appears in responses and in lookup results only after it has proved its id, by sending a signed
//!   response from its address.
//! - A response is accepted only if it comes from the queried address and carries the request's unguessable
//!   nonce.
//! - A response is at most three times as large as its request, and no packet exceeds 1,200 bytes.
//! - Only a record's publisher can change it or extend its lifetime.
//!
//! **Sources.** Maymounkov and Mazières, "Kademlia: A Peer-to-peer Information System Based on the XOR
//! Metric", IPTPS 2002; Baumgart and Mies, "S/Kademlia", ICPADS 2007. Differences:
//! - Kademlia treats every message as a sign of life. Here only responses count, since a request's source
//!   address can be spoofed.
//! - S/Kademlia signs every message. Here a node proves its id once per address, and request nonces
//!   authenticate its later responses.
//! - Kademlia replicates records hourly. Here a record is replicated whenever its closest nodes change,
//!   because nodes that stay for only minutes would all be gone within the hour.
//!
//! **Attacks that remain possible.** A node can relay requests to another node and impersonate it for as long
//! as it keeps relaying. A malicious node that is among the closest to a key can drop that key's records,
//! although the other holders still have them.

mod clock;
mod groups;
mod hostile;
pub(crate) mod id;
mod inbound;
pub(crate) mod keys;
mod lookup;
mod maintenance;
mod outbound;
mod packet;
mod publication;
mod ranges;
mod record;
mod replication;
mod requests;
mod search;
pub mod sim;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod traffic;

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::{Calendar, Time};
use thiserror::Error;

use self::clock::Clock;
use self::groups::Groups;
pub(crate) use self::hostile::Adversary;
use self::id::Id;
use self::keys::{KeyChecker, NodeKey, PUZZLE_BITS, PublicKey, Scheme};
use self::maintenance::Maintenance;
use self::publication::Publication;
pub(crate) use self::record::{LIFETIME_MAX, SLOTS, VALUE_BYTES_MAX};
use self::replication::Replication;
use self::requests::Requests;
use self::search::{Running, Spreads};
use self::store::Store;
use self::table::RoutingTable;
pub(crate) use self::traffic::{Traffic, Work};

/// The parameters of a node. All nodes of one DHT must use the same `scheme`, `puzzle_bits` and `copies`.
#[derive(Clone, Debug)]
pub(crate) struct DhtSettings {
    /// The addresses of bootstrap nodes. If there are none, the node waits to be contacted.
    pub contacts: Vec<SocketAddr>,
    pub calendar: Calendar,
    pub scheme: Scheme,
    pub puzzle_bits: u32,
    /// Kademlia's k: the replication factor and the bucket size.
    pub copies: usize,
    /// The number of disjoint paths per lookup.
    pub paths: usize,
}

impl DhtSettings {
    pub(crate) fn new(contacts: Vec<SocketAddr>, calendar: Calendar) -> Self {
        Self { contacts, calendar, scheme: Scheme::Ed25519, puzzle_bits: PUZZLE_BITS, copies: 8, paths: 4 }
    }
}

/// An input to [`Dht::handle`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum DhtInput<'a> {
    /// The [deadline](Dht::deadline) has passed.
    Timeout,
    Datagram {
        from: SocketAddr,
        bytes: &'a [u8],
    },
}

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Transmission {
    pub to: SocketAddr,
    pub bytes: Bytes,
}

/// Identifies a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Search(pub u64);

/// A value that a search found. Its signature has been verified.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Found {
    pub publisher: PublicKey,
    pub slot: u8,
    pub value: Bytes,
    pub published_ms: u64,
}

/// An event that the DHT reports to its owner, the code that embeds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DhtEvent {
    /// The node knows its neighbours (the nodes with the closest ids), and can search and publish.
    Joined,
    /// None of the contacts in the routing table responds any more. The node rejoins automatically.
    Alone,
    /// Most peers now see this node at a new address. The owner must update any published values that contain
    /// the old one.
    SeenAt { address: SocketAddr },
    /// One of this node's values is now stored on `copies` nodes. It is republished automatically until it is
    /// withdrawn.
    Published { key: Id, slot: u8, copies: usize },
    /// A search found new or updated values, and more may follow. An empty value means that a value reported
    /// earlier has been withdrawn.
    Found { search: Search, values: Vec<Found> },
    /// A read of the group directory found these additional names.
    Groups { search: Search, names: Vec<String> },
    /// The search has finished.
    Done { search: Search },
}

/// Why a value or a search was rejected. The node's state is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum DhtError {
    #[error("a value must be 1 to {VALUE_BYTES_MAX} bytes long, not {0}")]
    Length(usize),
    #[error("a record's lifetime must be 1 s to {} s", LIFETIME_MAX.as_secs())]
    Lifetime,
    #[error("a node can publish at most {SLOTS} values per key")]
    Slot,
    #[error("a group name must be 1 to {GROUP_NAME_BYTES_MAX} bytes long")]
    GroupName,
    #[error("this node publishes too many values")]
    TooManyValues,
    #[error("too many concurrent searches")]
    Busy,
}

/// The maximum length of a group name, in bytes.
pub(crate) const GROUP_NAME_BYTES_MAX: usize = 200;

/// One DHT node.
pub(crate) struct Dht {
    settings: DhtSettings,
    checker: KeyChecker,
    key: NodeKey,
    rng: Rng,
    clock: Clock,
    table: RoutingTable,
    store: Store,
    requests: Requests,
    maintenance: Maintenance,
    replication: Replication,
    running: SortedMap<u64, Running>,
    waiting: VecDeque<Running>,
    last_search: u64,
    spreads: Spreads,
    publications: SortedMap<(Id, u8), Publication>,
    groups: Groups,
    traffic: Traffic,
    transmissions: VecDeque<Transmission>,
    events: VecDeque<DhtEvent>,
}

impl fmt::Debug for Dht {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Dht");
        shown
            .field("id", &self.key.id())
            .field("contacts", &self.contacts())
            .field("records", &self.records());
        shown.finish_non_exhaustive()
    }
}

/// The interface for the code that embeds the DHT. After each input, that code must drain the events and
/// transmissions.
impl Dht {
    /// Creates a node that starts at `now`.
    pub(crate) fn new(settings: DhtSettings, key: NodeKey, mut rng: Rng, now: Time) -> Self {
        let checker = KeyChecker { scheme: settings.scheme, puzzle_bits: settings.puzzle_bits };
        let id = key.id();
        Self {
            checker,
            clock: Clock::new(settings.calendar.clone()),
            table: RoutingTable::new(id, settings.copies),
            store: Store::new(id, key.secret_number(SALT_PURPOSE, rng.number())),
            requests: Requests::new(),
            maintenance: Maintenance::new(now),
            replication: Replication::default(),
            running: SortedMap::new(),
            waiting: VecDeque::new(),
            last_search: 0,
            spreads: Spreads::default(),
            publications: SortedMap::new(),
            groups: Groups::default(),
            traffic: Traffic::default(),
            transmissions: VecDeque::new(),
            events: VecDeque::new(),
            settings,
            key,
            rng,
        }
    }

    pub(crate) fn handle(&mut self, now: Time, input: DhtInput<'_>) {
        match input {
            DhtInput::Timeout => self.time_out(now),
            DhtInput::Datagram { from, bytes } => self.received(now, from, bytes),
        }
    }

    /// The time at which the next [`DhtInput::Timeout`] is due. An early or repeated timeout is harmless.
    pub(crate) fn deadline(&self) -> Time {
        if self.is_search_due() {
            return Time::ZERO;
        }
        self.requests.deadline().map_or(self.maintenance.next_at, |due| due.min(self.maintenance.next_at))
    }

    pub(crate) fn next_transmission(&mut self) -> Option<Transmission> {
        self.transmissions.pop_front()
    }

    pub(crate) fn next_event(&mut self) -> Option<DhtEvent> {
        self.events.pop_front()
    }

    #[cfg(test)]
    pub(crate) fn id(&self) -> Id {
        self.key.id()
    }

    /// Unix time in milliseconds, corrected by the clocks of other nodes.
    pub(crate) fn unix_ms(&self, now: Time) -> u64 {
        self.clock.unix_ms(now)
    }

    /// Whether another node has told this one its time.
    pub(crate) fn has_compared_clocks(&self) -> bool {
        self.clock.has_samples()
    }

    /// The number of responsive contacts in the routing table.
    pub(crate) fn contacts(&self) -> usize {
        self.table.contacts().count()
    }

    /// The addresses of the responsive contacts.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.table.contacts().map(|contact| contact.address)
    }

    /// The number of records that this node stores.
    pub(crate) fn records(&self) -> usize {
        self.store.len()
    }

    pub(crate) fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    pub(crate) fn forget_traffic(&mut self) {
        self.traffic = Traffic::default();
    }

    fn time_out(&mut self, now: Time) {
        self.start_waiting(now);
        self.handle_overdue(now);
        if now >= self.maintenance.next_at {
            self.maintenance(now);
        }
    }
}

/// The domain separator for deriving the store's sampling salt.
const SALT_PURPOSE: u64 = 2;
/// The lifetime of a record in the group directory. A group stays listed for up to this long if its last
/// follower goes offline without unlisting it.
const LISTING_LIFETIME: Duration = Duration::from_mins(30);
