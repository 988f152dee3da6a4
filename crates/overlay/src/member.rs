//! A member of an overlay, as a part of an agent: it finds neighbours, and sends messages to one, to some or to all.
//!
//! **Problem.** A program wants to talk to all others of its kind, with links to a few of them only, and with the
//! network of an ordinary agent. So it runs on boxes, in a program of its own and in the simulated world.
//!
//! **State.** A [`LinkedNode`]: the links, the membership and reliable broadcasts.
//!
//! **How an agent drives it.** The agent passes its inputs to [`Member::start`], [`Member::on_event`] and
//! [`Member::timeout`]. After each one it takes all events and requests. [`Participant`] does all of that for an
//! [`Application`]. An agent on many overlays has [`Members`].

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

/// The parameters of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberSettings {
    /// The address to listen on. With port number 0 the host chooses a free port. Members of several overlays can share an
    /// address: all those of one program, or of one box.
    pub at: SocketAddr,
    /// The address by which others reach this member, if it differs from `at`.
    pub advertise: Option<SocketAddr>,
    /// Members to join through. They may have host names.
    pub contacts: Vec<BoxAddress>,
    /// The name of the overlay. Members of other overlays are refused.
    pub overlay: String,
    /// Whether connections are encrypted (TLS) with the certificate of the box. Only members on a box have one.
    pub tls: bool,
    /// The longest message, in bytes: at most 4 MiB, and the same for all members.
    pub message_bytes_max: usize,
    /// The parameters of the membership.
    pub options: Options,
}

impl MemberSettings {
    /// A member that listens on `at` and knows no others. Its messages have at most 1 MiB.
    pub fn new(at: SocketAddr) -> Self {
        Self {
            at,
            advertise: None,
            contacts: Vec::new(),
            overlay: String::new(),
            tls: false,
            message_bytes_max: 1 << 20,
            options: Options::default(),
        }
    }

    /// A member that listens on an address such as `127.0.0.1:7000`.
    pub fn listen(at: &str) -> Result<Self, AddrParseError> {
        at.parse().map(Self::new)
    }

    /// Adds a member to join through, by an address or a host name with a port.
    pub fn join(mut self, contact: &str) -> Result<Self, BoxAddressError> {
        self.contacts.push(BoxAddress::read(contact)?);
        Ok(self)
    }

    /// Checks the parameters. An error is a text for people.
    pub fn check(&self) -> Result<(), String> {
        self.options.check().map_err(|error: OptionsError| error.to_string())?;
        if self.overlay.len() > NAME_BYTES_MAX {
            return Err(format!("the name of an overlay has at most {NAME_BYTES_MAX} bytes"));
        }
        if self.options.dialect != Dialect::Own {
            return Err("members speak the protocol of ovid only".to_owned());
        }
        if self.message_bytes_max > MESSAGE_BYTES_MAX {
            return Err(format!("message_bytes_max is at most {MESSAGE_BYTES_MAX}"));
        }
        if self.at.ip().is_unspecified() && self.advertise.is_none() {
            return Err(format!(
                "others cannot reach this member at {}: set the address to advertise",
                self.at
            ));
        }
        if self.advertise.is_some_and(|at| at.ip().is_unspecified()) {
            return Err("an address to advertise has to name one machine".to_owned());
        }
        Ok(())
    }
}

/// What a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// The member accepts connections at this address, by which others know it.
    Started(SocketAddr),
    /// The port cannot be opened. It is tried again.
    NotStarted(String),
    /// There is a new neighbour.
    LinkUp(SocketAddr),
    /// A member is no longer a neighbour, and why.
    LinkDown(SocketAddr, String),
    /// Another member has sent a message to this one only.
    Message {
        /// The sender.
        from: SocketAddr,
        /// The message.
        bytes: Bytes,
    },
    /// The program has not taken its events, and this many were dropped. Only a running member with a channel reports
    /// this.
    Missed(u64),
    /// Another member has sent a message to all.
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
    /// The port of this member is not open yet.
    #[error("the member has not started yet")]
    NotStarted,
    /// The message is too long.
    #[error("a message has at most {bytes_max} bytes, this one {bytes}")]
    TooLong {
        /// The length of the message.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// Too much waits for a neighbour. A later attempt may succeed.
    #[error("too much waits to be sent")]
    Busy,
}

/// A member of an overlay.
pub struct Member {
    settings: MemberSettings,
    place: Place,
    rng: Rng,
    calendar: Calendar,
    /// Set while the port is open.
    node: Option<MemberNode>,
    /// When the port is tried again, or the contacts with host names.
    retry_at: Option<Time>,
    left: bool,
    requests: VecDeque<NetworkRequest>,
    events: VecDeque<MemberEvent>,
}

type MemberNode = LinkedNode<Broadcast<BoxAddress>>;

/// The pause between two attempts to open the port, or to find contacts with host names.
const RETRY: Duration = Duration::from_secs(1);
/// Messages are refused while more bytes than this wait for one neighbour. The host closes connections at twice as much.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// A message has to fit into the queues of connections.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// How much longer than a message a frame may be: neighbours send each other several missed messages at once.
const ANSWER_BYTES: usize = 512 << 10;

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("address", &self.address()).finish_non_exhaustive()
    }
}

impl Member {
    /// A member that is not started. Its random choices come from `seed`. The calendar makes it recognise what was sent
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

    /// The address by which others know this member, once its port is open.
    pub fn address(&self) -> Option<SocketAddr> {
        self.node.as_ref().map(|node| node.membership().me().socket())
    }

    /// The neighbours, ascending.
    pub fn peers(&self) -> Vec<SocketAddr> {
        let active = self.node.iter().flat_map(|node| node.membership().active());
        let mut peers: Vec<SocketAddr> = active.map(BoxAddress::socket).collect();
        peers.sort_unstable();
        peers
    }

    /// Joins the overlay of another member. It is asked until it answers.
    pub fn join(&mut self, now: Time, contact: BoxAddress) {
        if !self.settings.contacts.contains(&contact) {
            self.settings.contacts.push(contact);
        }
        self.left = false;
        self.ask(now, contact);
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

    /// Sends a message to one other member, which need not be a neighbour. It is lost if that member cannot be reached.
    pub fn send(&mut self, to: SocketAddr, message: &[u8]) -> Result<(), SendError> {
        let fits = self.ready(message.len())?.send(BoxAddress::new(to), message);
        if fits { Ok(()) } else { Err(SendError::Busy) }
    }

    /// Sends a message to all other members. Each gets it once, and the messages of one member in order.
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

    /// The node, if it can send a message of this length now.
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

/// Inputs of the agent around it, and what it wants.
impl Member {
    /// Starts the member.
    pub fn start(&mut self) {
        let MemberSettings { at, overlay, tls, options, .. } = &self.settings;
        let carries = options.dialect.port(overlay, *tls);
        self.requests.push_back(NetworkRequest::Listen { port: self.place.port(), at: *at, carries });
    }

    /// Handles an event of the network. Returns it if it does not concern this member.
    pub fn on_event<'e>(&mut self, now: Time, event: NetworkEvent<'e>) -> Option<NetworkEvent<'e>> {
        match event {
            NetworkEvent::Listening { port, at } if port == self.place.port() => self.listening(now, at),
            NetworkEvent::NotListening { port, why } if port == self.place.port() => {
                self.events.push_back(MemberEvent::NotStarted(why.to_owned()));
                self.retry_at = Some(now + RETRY);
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

    /// Does everything that is due. Early or repeated calls are harmless.
    pub fn timeout(&mut self, now: Time) {
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            if self.node.is_none() {
                self.start();
            } else {
                self.ask_named_contacts(now);
            }
        }
        if let Some(node) = &mut self.node {
            node.timeout(now);
        }
        self.settle();
    }

    /// When [`Member::timeout`] is to be called.
    pub fn deadline(&self) -> Option<Time> {
        let node = self.node.as_ref().and_then(LinkedNode::deadline);
        [node, self.retry_at].into_iter().flatten().min()
    }

    /// The next request for the host.
    pub fn next_request(&mut self) -> Option<NetworkRequest> {
        self.requests.pop_front().or_else(|| self.node.as_mut()?.next_request())
    }

    /// The next event for the agent.
    pub fn next_event(&mut self) -> Option<MemberEvent> {
        self.events.pop_front()
    }
}

impl Member {
    /// Leaves the overlay for good, and closes the port.
    fn close(&mut self, now: Time) {
        self.leave(now);
        self.retry_at = None;
        self.requests.push_back(NetworkRequest::Shut { port: self.place.port() });
    }

    /// Whether it has no connection any more.
    fn is_idle(&self) -> bool {
        self.node.as_ref().is_none_or(LinkedNode::is_idle)
    }

    /// The port is open: the member has an address, and joins its contacts.
    fn listening(&mut self, now: Time, at: SocketAddr) {
        let MemberSettings { advertise, overlay, tls, message_bytes_max, options, .. } = &self.settings;
        let advertised = advertise
            .map(|host| SocketAddr::new(host.ip(), if host.port() == 0 { at.port() } else { host.port() }));
        let address = BoxAddress::new(advertised.unwrap_or(at));
        let incarnation = self.calendar.unix_ms(now).max(1);
        let usual = BroadcastOptions::default();
        let tree = PlumtreeOptions { payload_bytes_max: *message_bytes_max, ..usual.tree.clone() };
        let broadcast = Broadcast::new(address, incarnation, BroadcastOptions { tree, ..usual });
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
            self.ask(now, contact);
        }
    }

    fn ask(&mut self, now: Time, contact: BoxAddress) {
        let Some(node) = &mut self.node else { return };
        node.join(now, contact);
        if contact.is_named() {
            self.retry_at.get_or_insert(now + RETRY);
        }
    }

    /// Contacts with host names may have moved, so a member without neighbours looks for them again.
    fn ask_named_contacts(&mut self, now: Time) {
        if self.left {
            return;
        }
        let is_alone = self.node.as_ref().is_some_and(|node| node.membership().active().next().is_none());
        let named: Vec<BoxAddress> =
            self.settings.contacts.iter().copied().filter(|at| at.is_named()).collect();
        for contact in named.iter().filter(|_| is_alone) {
            self.ask(now, *contact);
        }
        self.retry_at = (!named.is_empty()).then_some(now + RETRY);
    }

    /// Takes the events of the node.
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
