//! An overlay member that is embedded in an agent. It finds neighbours, and sends unicast and broadcast
//! messages.
//!
//! **Problem.** A program needs to reach all its peers while connecting to only a few of them. A member uses
//! only an ordinary agent's network API, so it runs on a box, in a standalone program, and in the simulator.
//!
//! **State.** A [`LinkedNode`], which provides the links, the membership protocol and reliable broadcast.
//!
//! **Usage.** The agent passes its inputs to [`Member::start`], [`Member::on_event`] and [`Member::timeout`],
//! and drains all events and requests after each call. [`Participant`] does this on behalf of an
//! [`Application`]. An agent that joins several overlays uses [`Members`].

mod application;
mod members;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::net::{AddrParseError, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::{BoxAddress, BoxAddressError};
use ovid_agent::rng::Rng;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{NetworkEvent, NetworkRequest};
use thiserror::Error;

pub use self::application::{Application, Participant};
pub use self::members::{MemberId, Members};
use super::wire::NAME_BYTES_MAX;
use super::{
    Broadcast, BroadcastOptions, Dialect, LinkedNode, NodeEvent, NodeSetup, Options, OptionsError,
    OverlayEvent, Place, PlumtreeOptions, Refused,
};

/// The configuration of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSettings {
    /// The address to listen on. With port 0, a free port is chosen. Members of different overlays can share
    /// an address if they run in the same program or on the same box.
    pub at: SocketAddr,
    /// The address that peers use to reach this member, if it differs from `at`.
    pub advertise: Option<SocketAddr>,
    /// Existing members to join through. Host names are allowed.
    pub contacts: Vec<BoxAddress>,
    /// The name of the overlay. Connections from members of other overlays are rejected.
    pub overlay: String,
    /// Whether to encrypt connections with TLS, using the box's certificate. Only members that run on a box
    /// have a certificate.
    pub tls: bool,
    /// Allows a member that runs on its own thread, and so has no TLS, to listen outside loopback. On a box,
    /// the box's setting `plain` decides.
    pub plain: bool,
    /// The maximum message size in bytes. It may be at most 4 MiB and must be the same on all members.
    pub message_bytes_max: usize,
    /// The parameters of the membership protocol.
    pub options: Options,
}

impl MemberSettings {
    /// Settings for a member that listens on `at`, with no contacts and a maximum message size of 1 MiB.
    pub fn new(at: SocketAddr) -> Self {
        Self {
            at,
            advertise: None,
            contacts: Vec::new(),
            overlay: String::new(),
            tls: false,
            plain: false,
            message_bytes_max: 1 << 20,
            options: Options::default(),
        }
    }

    /// Settings for a member that listens on an address such as `127.0.0.1:7000`.
    pub fn listen(at: &str) -> Result<Self, AddrParseError> {
        at.parse().map(Self::new)
    }

    /// Adds a contact to join through, given as an IP address or host name with a port.
    pub fn join(mut self, contact: &str) -> Result<Self, BoxAddressError> {
        self.contacts.push(BoxAddress::read(contact)?);
        Ok(self)
    }

    /// Validates the settings. The error is a human-readable message.
    pub fn check(&self) -> Result<(), String> {
        self.options.check().map_err(|error: OptionsError| error.to_string())?;
        if self.overlay.len() > NAME_BYTES_MAX {
            return Err(format!("the overlay's name must have at most {NAME_BYTES_MAX} bytes"));
        }
        if self.options.dialect != Dialect::Own {
            return Err("members support only ovid's own wire protocol".to_owned());
        }
        if self.message_bytes_max > MESSAGE_BYTES_MAX {
            return Err(format!("message_bytes_max must be at most {MESSAGE_BYTES_MAX}"));
        }
        if self.at.ip().is_unspecified() && self.advertise.is_none() {
            return Err(format!(
                "others cannot reach this member at the wildcard address {}: set `advertise`",
                self.at
            ));
        }
        if self.advertise.is_some_and(|at| at.ip().is_unspecified()) {
            return Err("the advertised address must be a specific IP address, not a wildcard".to_owned());
        }
        Ok(())
    }
}

/// An event that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// The member is listening. The address is the one that identifies it to its peers.
    Started(SocketAddr),
    /// The port could not be opened, for the given reason. The member keeps retrying.
    NotStarted(String),
    /// A member became a neighbour.
    LinkUp(SocketAddr),
    /// A member is no longer a neighbour, for the given reason.
    LinkDown(SocketAddr, String),
    /// Another member sent a direct message to this member.
    Message {
        /// The sender.
        from: SocketAddr,
        /// The message.
        bytes: Bytes,
    },
    /// The number of events that were dropped because the program did not read them in time. This occurs only
    /// when a standalone program receives the member's events through a channel.
    Missed(u64),
    /// Another member sent a broadcast.
    Broadcast {
        /// The sender.
        from: SocketAddr,
        /// The message.
        bytes: Bytes,
    },
}

/// Why a message was not sent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SendError {
    /// The member is not listening yet.
    #[error("the member has not started yet")]
    NotStarted,
    /// The message is too long.
    #[error("the message has {bytes} bytes, but the limit is {bytes_max}")]
    TooLong {
        /// The length of the message.
        bytes: usize,
        /// The maximum message size.
        bytes_max: usize,
    },
    /// A send queue is full. A later attempt may succeed.
    #[error("the send queue is full: try again later")]
    Busy,
}

/// A member of an overlay.
pub struct Member {
    settings: MemberSettings,
    place: Place,
    rng: Rng,
    calendar: Calendar,
    /// The overlay node. It exists only once the port is open.
    node: Option<MemberNode>,
    /// The time of the next attempt to open the port or to resolve the contacts' host names.
    retry_at: Option<Time>,
    left: bool,
    requests: VecDeque<NetworkRequest>,
    events: VecDeque<MemberEvent>,
}

type MemberNode = LinkedNode<Broadcast<BoxAddress>>;

/// The interval between attempts to open the port or to resolve the contacts' host names.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Sending fails while any neighbour's send queue is larger than this many bytes. At twice this size, the
/// network layer closes the connection.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The upper bound for `message_bytes_max`. A message must fit into a connection's send queue.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The number of bytes by which a frame may exceed the maximum message size. This allowance is needed because
/// a reply that supplies missed broadcasts carries several messages in one frame.
const ANSWER_BYTES: usize = 512 << 10;

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("address", &self.address()).finish_non_exhaustive()
    }
}

impl Member {
    /// Creates a member without starting it. `seed` seeds its random number generator. `calendar` provides
    /// the wall-clock time, with which the member distinguishes its current messages from those that it sent
    /// before a restart.
    pub fn new(settings: MemberSettings, seed: u64, calendar: Calendar) -> Self {
        Self::at_place(Place(0), settings, seed, calendar)
    }

    fn at_place(place: Place, settings: MemberSettings, seed: u64, calendar: Calendar) -> Self {
        Self {
            settings,
            place,
            rng: Rng::new(seed),
            calendar,
            node: None,
            retry_at: None,
            left: false,
            requests: VecDeque::new(),
            events: VecDeque::new(),
        }
    }

    /// The address that identifies this member to its peers, or `None` until it is listening.
    pub fn address(&self) -> Option<SocketAddr> {
        self.node.as_ref().map(|node| node.membership().me().socket())
    }

    /// The neighbours, in ascending order of address.
    pub fn peers(&self) -> Vec<SocketAddr> {
        let active = self.node.iter().flat_map(|node| node.membership().active());
        let mut peers: Vec<SocketAddr> = active.map(BoxAddress::socket).collect();
        peers.sort_unstable();
        peers
    }

    /// Joins the overlay through `contact`, retrying until it replies.
    pub fn join(&mut self, now: Time, contact: BoxAddress) {
        if !self.settings.contacts.contains(&contact) {
            self.settings.contacts.push(contact);
        }
        self.left = false;
        self.join_contact(now, contact);
        self.settle();
    }

    /// Leaves the overlay. The member has no neighbours until it joins again.
    pub fn leave(&mut self, now: Time) {
        self.left = true;
        if let Some(node) = &mut self.node {
            node.leave(now);
        }
        self.settle();
    }

    /// Sends a message to one member, which need not be a neighbour. The message is lost if that member is
    /// unreachable.
    pub fn send(&mut self, to: SocketAddr, message: &[u8]) -> Result<(), SendError> {
        let fits = self.ready(message.len())?.send(BoxAddress::new(to), message);
        if fits { Ok(()) } else { Err(SendError::Busy) }
    }

    /// Broadcasts a message to all other members. Each member receives it once. Messages from the same sender
    /// arrive in order.
    pub fn broadcast(&mut self, now: Time, message: impl Into<Bytes>) -> Result<(), SendError> {
        let message = message.into();
        let node = self.ready(message.len())?;
        let sent = node.act(now, |layer, sends| layer.broadcast(now, message, sends));
        self.settle();
        sent.map_err(|refused| match refused {
            Refused::TooLong { bytes, bytes_max } => SendError::TooLong { bytes, bytes_max },
            Refused::NoNeighbour { .. } => SendError::Busy,
        })
    }

    /// Returns the node if it can send a message of this size now.
    fn ready(&mut self, bytes: usize) -> Result<&mut MemberNode, SendError> {
        let bytes_max = self.settings.message_bytes_max;
        let node = self.node.as_mut().ok_or(SendError::NotStarted)?;
        if bytes > bytes_max {
            return Err(SendError::TooLong { bytes, bytes_max });
        }
        if node.waiting_bytes() > WAITING_BYTES_MAX { Err(SendError::Busy) } else { Ok(node) }
    }

    /// Names and values of the counters.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let Some(node) = &self.node else { return Vec::new() };
        let mut counters = vec![("neighbours", node.membership().active().count() as u64)];
        counters.extend(node.counters());
        counters
    }
}

/// Methods that the enclosing agent calls to drive the member.
impl Member {
    /// Starts the member.
    pub fn start(&mut self) {
        let MemberSettings { at, overlay, tls, options, .. } = &self.settings;
        let carries = options.dialect.port(overlay, *tls);
        self.requests.push_back(NetworkRequest::Listen { port: self.place.port(), at: *at, carries });
    }

    /// Handles a network event. Returns the event unhandled if it does not belong to this member.
    pub fn on_event<'e>(&mut self, now: Time, event: NetworkEvent<'e>) -> Option<NetworkEvent<'e>> {
        match event {
            NetworkEvent::Listening { port, at } if port == self.place.port() => self.listening(now, at),
            NetworkEvent::NotListening { port, why } if port == self.place.port() => {
                self.events.push_back(MemberEvent::NotStarted(why.to_owned()));
                self.retry_at = Some(now + RETRY_INTERVAL);
            }
            event => {
                let Some(node) = &mut self.node else { return Some(event) };
                if let Some(event) = node.on_event(now, event) {
                    return Some(event);
                }
            }
        }
        self.settle();
        None
    }

    /// Runs all timers that have expired. Early or repeated calls are harmless.
    pub fn timeout(&mut self, now: Time) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            if self.node.is_none() {
                self.start();
            } else {
                self.retry_named_contacts(now);
            }
        }
        if let Some(node) = &mut self.node {
            node.timeout(now);
        }
        self.settle();
    }

    /// The time at which to call [`Member::timeout`] next.
    pub fn deadline(&self) -> Option<Time> {
        let node = self.node.as_ref().and_then(LinkedNode::deadline);
        [node, self.retry_at].into_iter().flatten().min()
    }

    /// The next network request, which the agent must pass on as one of its outputs.
    pub fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front().or_else(|| self.node.as_mut()?.next_request())
    }

    /// The next event for the agent.
    pub fn next_event(&mut self) -> Option<MemberEvent> {
        self.events.pop_front()
    }
}

impl Member {
    /// Leaves the overlay permanently and closes the port.
    fn close(&mut self, now: Time) {
        self.leave(now);
        self.retry_at = None;
        self.requests.push_back(NetworkRequest::Shut { port: self.place.port() });
    }

    /// Whether all of the member's connections are closed.
    fn is_idle(&self) -> bool {
        self.node.as_ref().is_none_or(LinkedNode::is_idle)
    }

    /// Called when the port is open and the address is known. Creates the node and joins through the
    /// contacts.
    fn listening(&mut self, now: Time, at: SocketAddr) {
        let MemberSettings { advertise, overlay, tls, message_bytes_max, options, .. } = &self.settings;
        let advertised = advertise
            .map(|host| SocketAddr::new(host.ip(), if host.port() == 0 { at.port() } else { host.port() }));
        let address = BoxAddress::new(advertised.unwrap_or(at));
        let incarnation = self.calendar.unix_ms(now).max(1);
        let defaults = BroadcastOptions::default();
        let tree = PlumtreeOptions { payload_bytes_max: *message_bytes_max, ..defaults.tree.clone() };
        let broadcast = Broadcast::new(address, incarnation, BroadcastOptions { tree, ..defaults });
        let setup = NodeSetup {
            address,
            overlay: overlay.clone(),
            options: options.clone(),
            tls: *tls,
            message_bytes_max: message_bytes_max + ANSWER_BYTES,
            one_shot_bytes_max: *message_bytes_max,
            seed: self.rng.number(),
        };
        let mut node = LinkedNode::new(self.place, setup, broadcast);
        node.start(now);
        self.node = Some(node);
        self.events.push_back(MemberEvent::Started(address.socket()));
        if self.left {
            return self.leave(now);
        }
        for contact in self.settings.contacts.clone() {
            self.join_contact(now, contact);
        }
    }

    fn join_contact(&mut self, now: Time, contact: BoxAddress) {
        let Some(node) = &mut self.node else { return };
        node.join(now, contact);
        if contact.is_named() {
            self.retry_at.get_or_insert(now + RETRY_INTERVAL);
        }
    }

    /// If the member has no neighbours, resolves its contacts' host names again, because their addresses may
    /// have changed.
    fn retry_named_contacts(&mut self, now: Time) {
        if self.left {
            return;
        }
        let is_alone = self.node.as_ref().is_some_and(|node| node.membership().active().next().is_none());
        let named: Vec<BoxAddress> =
            self.settings.contacts.iter().copied().filter(|at| at.is_named()).collect();
        for contact in named.iter().filter(|_| is_alone) {
            self.join_contact(now, *contact);
        }
        self.retry_at = (!named.is_empty()).then_some(now + RETRY_INTERVAL);
    }

    /// Converts the node's pending events into member events.
    fn settle(&mut self) {
        while let Some(event) = self.node.as_mut().and_then(LinkedNode::next_event) {
            let NodeEvent::Layer(event) = event else { continue };
            self.events.push_back(match event {
                OverlayEvent::LinkUp(peer) => MemberEvent::LinkUp(peer.socket()),
                OverlayEvent::LinkDown(peer, why) => MemberEvent::LinkDown(peer.socket(), why.to_string()),
                OverlayEvent::Direct(from, bytes) => MemberEvent::Message { from: from.socket(), bytes },
                OverlayEvent::Delivered(delivered) => {
                    MemberEvent::Broadcast { from: delivered.source.socket(), bytes: delivered.payload }
                }
            });
        }
    }
}
