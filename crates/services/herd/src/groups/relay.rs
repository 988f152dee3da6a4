//! Relays, which connect nodes that cannot reach each other or are never online together.
//!
//! **Problem.** A node behind NAT accepts no connections. Every node therefore serves as a relay ([`server`])
//! for the nodes that bootstrap from it, and keeps one connection to each of its own bootstrap nodes
//! ([`client`]).
//!
//! **State.** A relay knows nothing about groups. It has *topics*, each named by a public key. A group's
//! topic key is derived from the group's secret, and a user's *inbox* is the topic of their identity key.
//! - **Forwarding.** The relay passes packets between the subscribers of a topic. Each subscriber has up to
//!   six others as neighbours, with which it runs anti-entropy as it does over an overlay.
//! - **Mail** ([`mailbox`]). A client puts encrypted *items* into a topic. The relay stores them, and sends
//!   them to the topic's other current and future subscribers.
//!
//! **Invariants.**
//! - A client authenticates by signing a fresh challenge, so a recorded session cannot be replayed. It uses a
//!   different key for each relay, so a malicious relay cannot use the client's quota or delete its mail at
//!   another relay.
//! - A subscription needs a signature by the topic's secret key. The signature does not name the relay, so a
//!   malicious relay can forward a client's subscription to another relay and fetch that topic's ciphertext
//!   there.
//! - Only an item's writer can delete it. Fetching an item does not delete it, so one reader cannot take mail
//!   from another.
//! - An item is acknowledged once it is on the relay's disk. It is never evicted to make room for another.
//! - A writer deletes mail only once it is delivered or replaced ([`outbox`]).
//! - A relay is trusted only for availability. Only a recipient's signed receipt marks a message as
//!   delivered, and the author keeps the message even after delivery. Receivers discard replayed items as
//!   duplicates.

mod client;
mod login;
mod mailbox;
mod outbox;
mod server;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, encoded};
use ovid_agent::wire::length_frame;
use ovid_agent::{Conn, NetworkRequest, PortId, Stream};

pub(super) use self::client::{RELAYS_MAX, RelayEvent, Relays, is_relayed};
pub(super) use self::login::Logins;
pub(super) use self::mailbox::{Item, ItemKey};
pub(super) use self::outbox::{Entry, Outbox, Purpose};
pub(super) use self::server::Relay;
use super::person::{PersonId, Signature};

/// The public key that names a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Topic(pub PersonId);

/// Identifies one of a writer's items in a topic. A relay sends a topic's mail in the order of the slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Slot(pub [u8; 16]);

impl Slot {
    /// The first byte, which says what kind of item the slot holds.
    fn rank(self) -> u8 {
        self.0[0]
    }

    /// Whether readers need this item in order to find or read messages.
    fn is_prerequisite(self) -> bool {
        self.rank() == 0
    }
}

/// A frame from a client to a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Request {
    Hello {
        key: PersonId,
        signature: Signature,
    },
    Subscribe {
        topic: Topic,
        signature: Signature,
    },
    Unsubscribe {
        topic: Topic,
    },
    /// Acknowledges a page of mail.
    Next,
    Put {
        topic: Topic,
        slot: Slot,
        body: Bytes,
    },
    Delete {
        topic: Topic,
        slot: Slot,
    },
    /// Forwards a packet to one subscriber, or to all others.
    Forward {
        topic: Topic,
        to: Option<u64>,
        body: Bytes,
    },
    Ping,
}

/// A frame from a relay to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reply {
    Challenge {
        nonce: [u8; 32],
    },
    /// Accepts the client, and lists the items that the relay holds for its key.
    Welcome {
        held: Vec<(Topic, Slot)>,
    },
    /// Other writers' items. The relay sends the next page of older mail after [`Request::Next`].
    Mail {
        topic: Topic,
        bodies: Vec<Bytes>,
        is_page: bool,
    },
    Held {
        topic: Topic,
        slot: Slot,
    },
    /// The item was refused or has expired.
    NotHeld {
        topic: Topic,
        slot: Slot,
        why: Refusal,
    },
    Neighbours {
        topic: Topic,
        sessions: Vec<u64>,
    },
    Forwarded {
        topic: Topic,
        from: u64,
        is_broadcast: bool,
        body: Bytes,
    },
    Pong,
}

/// Why a relay does not hold an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// The client has exceeded its rate limit.
    Busy,
    /// The item exceeds a size limit, or the relay's disk has failed.
    Full,
    Expired,
}

encoded! { struct Topic(key) }
encoded! { struct Slot(slot) }
encoded! { enum Refusal { 0 => Busy, 1 => Full, 2 => Expired } }
encoded! {
    enum Request {
        1 => Hello { key, signature },
        2 => Subscribe { topic, signature },
        3 => Unsubscribe { topic },
        4 => Next,
        5 => Put { topic, slot, body },
        6 => Delete { topic, slot },
        7 => Forward { topic, to, body },
        8 => Ping,
    }
}
encoded! {
    enum Reply {
        1 => Challenge { nonce },
        2 => Welcome { held },
        3 => Mail { topic, bodies, is_page },
        4 => Held { topic, slot },
        5 => NotHeld { topic, slot, why },
        6 => Neighbours { topic, sessions },
        7 => Forwarded { topic, from, is_broadcast, body },
        8 => Pong,
    }
}

/// The relay's port id and name. The relay shares its address with the overlays, so clients select it by
/// name.
pub(super) const PORT: PortId = PortId(3);
const PORT_NAME: [u8; 8] = *b"herdrly1";
/// The in-process connection between a node and its own relay, through which the node reaches its clients.
pub(super) const OWN: Conn = Conn(u64::MAX);
/// The maximum size of a forwarded packet. The largest packet is the inventory of a fragmented history.
const PACKET_BYTES_MAX: usize = 640 << 10;
const TOPICS_MAX: usize = 1_024;
const NEIGHBOURS_MAX: usize = 6;
/// A connection is closed after this long without a frame. Clients prevent this with pings, which also keep
/// NAT mappings alive.
const SILENCE_MAX: Duration = Duration::from_secs(25);
const PING_PERIOD: Duration = Duration::from_secs(10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

fn stream(tls: bool) -> Stream {
    Stream::of_frames(PACKET_BYTES_MAX + 1_024, tls)
}

fn frame(conn: Conn, frame: &impl Encoded) -> NetworkRequest {
    NetworkRequest::Frames { conn, bytes: length_frame(|bytes| frame.put(bytes)) }
}

/// The text that a client signs with its own key to log in, and with a topic's key to subscribe.
fn proof(nonce: &[u8; 32], client: PersonId) -> Vec<u8> {
    [b"ovid herd relay".as_slice(), nonce, &client.0].concat()
}
