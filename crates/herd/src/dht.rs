//! A distributed hash table: values under keys, kept by all nodes together, without a server.
//!
//! **Problem.** Nodes want to find each other by the name of what they have in common, such as a group. There are thousands of them, each is
//! online for minutes, and some lie.
//!
//! **State.** Each node has a place in a space of 256 bits ([`id`]), the hash of its public key ([`keys`]). It knows some other nodes, more of them
//! the closer they are to its own place ([`table`]). It keeps the records of keys that are close to it ([`store`]).
//!
//! **Messages** ([`packet`]). There are three questions: are you alive, which nodes are close to a place (or which values has a key), and please
//! keep these records. A [`lookup`] asks nodes that are closer and closer.
//!
//! **Records** ([`record`]) are signed by their publisher. Two things keep them: their publisher publishes them anew ([`publishing`]), and the
//! nodes that have them copy them to nodes that have become one of the closest ([`replication`]). Only the first prolongs a record.
//!
//! **All groups** have no key of their own, which would be a hot one: see [`groups`].
//!
//! **Invariants.**
//! - A node is named to others, and counts in a lookup, only after it has proved its id at its address.
//! - An answer counts only if it comes from the address that was asked and has the number of the request, which nobody else can guess.
//! - No node answers with more than three times the bytes of a request, and no packet is longer than 1,200 bytes.
//! - Nobody changes or prolongs a record but its publisher.
//!
//! **Sources.** Maymounkov and Mazières, "Kademlia: A Peer-to-peer Information System Based on the XOR Metric", IPTPS 2002; Baumgart and Mies,
//! "S/Kademlia", ICPADS 2007. Different here:
//! - Kademlia counts every message as a sign of life. Here only answers count, since anyone can forge the address of a request.
//! - S/Kademlia signs every message. Here a node proves itself once at an address; after that the numbers of requests are enough.
//! - Records are copied when the closest nodes change, not every hour: with sessions of minutes nobody would be left after one.
//!
//! **What it does not prevent.** A node can answer by passing the request on to another, and appear to be that one until it stops doing so. A
//! hostile node that is one of the closest to a key can drop its records; the others have them.

mod answering;
mod asking;
mod clock;
mod groups;
mod hostile;
pub mod id;
pub mod keys;
mod lookup;
mod packet;
mod publishing;
mod ranges;
mod record;
mod replication;
mod requests;
mod searching;
pub mod sim;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod traffic;
mod upkeep;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use thiserror::Error;

use self::clock::Clock;
use self::groups::Groups;
pub(crate) use self::hostile::Conspiracy;
use self::id::Id;
use self::keys::{KeyChecker, NodeKey, PUZZLE_BITS, PublicKey, Scheme};
use self::publishing::Publication;
pub use self::record::{LIFETIME_MAX, SLOTS, VALUE_BYTES_MAX};
use self::replication::Replication;
use self::requests::Requests;
use self::searching::{Running, Spreads};
use self::store::Store;
use self::table::Table;
pub use self::traffic::{Traffic, Work};
use self::upkeep::Upkeep;

/// The parameters of a node. Scheme, puzzle and copies are the same for all nodes of a table.
#[derive(Clone, Debug)]
pub struct DhtSettings {
    /// Addresses of nodes to join through. Without them the node waits until others come to it.
    pub contacts: Vec<SocketAddr>,
    pub calendar: Calendar,
    pub scheme: Scheme,
    pub puzzle_bits: u32,
    /// How many nodes keep each record, and how many contacts a bucket has.
    pub copies: usize,
    /// How many paths a lookup has.
    pub paths: usize,
}

impl DhtSettings {
    pub fn new(contacts: Vec<SocketAddr>, calendar: Calendar) -> Self {
        Self { contacts, calendar, scheme: Scheme::Ed25519, puzzle_bits: PUZZLE_BITS, copies: 8, paths: 4 }
    }
}

/// An input of a node.
#[derive(Clone, Copy, Debug)]
pub enum DhtInput<'a> {
    /// The [deadline](Dht::deadline) has passed.
    Timeout,
    Datagram {
        from: SocketAddr,
        bytes: &'a [u8],
    },
}

/// A datagram to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmission {
    pub to: SocketAddr,
    pub bytes: Bytes,
}

/// The number of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Search(pub u64);

/// A value that a search has found. Its signature is right.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Found {
    pub publisher: PublicKey,
    pub slot: u8,
    pub value: Bytes,
    pub published_ms: u64,
}

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DhtEvent {
    /// The node knows its neighbours, and can search and publish.
    Joined,
    /// No contact answers any more. The node joins anew by itself.
    Alone,
    /// Most nodes see this one at another address than before. Values that name it have to be published anew.
    SeenAt { address: SocketAddr },
    /// So many nodes keep a value of this node now. It is published anew in time, until it is withdrawn.
    Published { key: Id, slot: u8, copies: usize },
    /// A search has found values, or newer ones. More may follow. An empty value has been withdrawn since it was found.
    Found { search: Search, values: Vec<Found> },
    /// A list of groups has grown by these names.
    Groups { search: Search, names: Vec<String> },
    /// Nothing more will be found.
    Done { search: Search },
}

/// Why a value or a search is not accepted. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum DhtError {
    #[error("a value has 1 to {VALUE_BYTES_MAX} bytes, not {0}")]
    Length(usize),
    #[error("a record lives for 1 s to {} s", LIFETIME_MAX.as_secs())]
    Lifetime,
    #[error("a node has at most {SLOTS} values for a key")]
    Slot,
    #[error("the name of a group has 1 to {GROUP_NAME_BYTES_MAX} bytes")]
    GroupName,
    #[error("this node publishes too many values")]
    TooManyValues,
    #[error("too many searches at once")]
    Busy,
}

/// The longest name of a group, in bytes.
pub const GROUP_NAME_BYTES_MAX: usize = 200;

/// One node of a table.
pub struct Dht {
    settings: DhtSettings,
    checker: KeyChecker,
    key: NodeKey,
    rng: Rng,
    clock: Clock,
    table: Table,
    store: Store,
    requests: Requests,
    upkeep: Upkeep,
    replication: Replication,
    running: BTreeMap<u64, Running>,
    waiting: VecDeque<Running>,
    last_search: u64,
    spreads: Spreads,
    publications: BTreeMap<(Id, u8), Publication>,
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

/// The interface for the owner, which passes inputs on, and takes events and transmissions after each.
impl Dht {
    /// A node that begins at `now`.
    pub fn new(settings: DhtSettings, key: NodeKey, mut rng: Rng, now: Time) -> Self {
        let checker = KeyChecker { scheme: settings.scheme, puzzle_bits: settings.puzzle_bits };
        let id = key.id();
        Self {
            checker,
            clock: Clock::new(settings.calendar.clone()),
            table: Table::new(id, settings.copies),
            store: Store::new(id, key.unguessable(SAMPLES, rng.number())),
            requests: Requests::new(),
            upkeep: Upkeep::new(now),
            replication: Replication::default(),
            running: BTreeMap::new(),
            waiting: VecDeque::new(),
            last_search: 0,
            spreads: Spreads::default(),
            publications: BTreeMap::new(),
            groups: Groups::default(),
            traffic: Traffic::default(),
            transmissions: VecDeque::new(),
            events: VecDeque::new(),
            settings,
            key,
            rng,
        }
    }

    pub fn handle(&mut self, now: Time, input: DhtInput<'_>) {
        match input {
            DhtInput::Timeout => self.time_out(now),
            DhtInput::Datagram { from, bytes } => self.received(now, from, bytes),
        }
    }

    /// The time of the next [`DhtInput::Timeout`]. An earlier or repeated one does no harm.
    pub fn deadline(&self) -> Time {
        if self.is_search_due() {
            return Time::ZERO;
        }
        self.requests.deadline().map_or(self.upkeep.next_at, |due| due.min(self.upkeep.next_at))
    }

    pub fn next_transmission(&mut self) -> Option<Transmission> {
        self.transmissions.pop_front()
    }

    pub fn next_event(&mut self) -> Option<DhtEvent> {
        self.events.pop_front()
    }

    pub fn id(&self) -> Id {
        self.key.id()
    }

    /// The time of day in milliseconds since 1970, as most nodes have it.
    pub fn unix_ms(&self, now: Time) -> u64 {
        self.clock.unix_ms(now)
    }

    /// The number of nodes that this one knows and that answer.
    pub fn contacts(&self) -> usize {
        self.table.contacts().count()
    }

    /// The addresses of these nodes.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.table.contacts().map(|contact| contact.address)
    }

    /// The number of records that this node keeps for others.
    pub fn records(&self) -> usize {
        self.store.len()
    }

    pub fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    pub fn forget_traffic(&mut self) {
        self.traffic = Traffic::default();
    }

    fn time_out(&mut self, now: Time) {
        self.start_waiting(now);
        self.handle_overdue(now);
        if now >= self.upkeep.next_at {
            self.upkeep(now);
        }
    }
}

/// The purpose of a number that chooses samples.
const SAMPLES: u64 = 2;
/// How long a group is listed after its last follower went offline without unlisting it.
const LISTED: Duration = Duration::from_secs(1_800);
