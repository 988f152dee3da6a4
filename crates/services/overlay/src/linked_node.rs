//! An overlay node together with its connections. It is used both by `Member`, the API for programs, and by
//! the chat room's servers.
//!
//! **Usage.** The caller passes in network events. After each input, it drains the node's events
//! ([`LinkedNode::next_event`]) and network requests ([`LinkedNode::next_request`]).

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use ovid_agent::grid::BoxAddress;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkEvent, NetworkRequest, Opening, PortId, Why};

use super::mesh::{LinkEvent, Mesh, MeshRecord, Received};
use super::wire::{Identity, OneShot, Plain};
use super::{HyParView, Layer, Node, Options, OverlayEvent, Sends};

/// A node whose links run over an agent's network connections.
#[derive(Debug)]
pub struct LinkedNode<L: Layer<BoxAddress>> {
    place: Place,
    mesh: Mesh<L::Msg>,
    node: Node<BoxAddress, L>,
    has_left: bool,
    events: VecDeque<NodeEvent>,
}

/// The index of a node within its agent. An agent may contain several nodes. The index determines the node's
/// port id and its dial tokens (the ids of its connection attempts).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place(pub u32);

/// The configuration of a [`LinkedNode`]. The node's `Layer` is passed separately.
#[derive(Clone, Debug)]
pub struct NodeSetup {
    /// The address that identifies the node to its peers.
    pub address: BoxAddress,
    /// The name of the overlay.
    pub overlay: String,
    /// The membership parameters, including the wire protocol.
    pub options: Options,
    /// Whether connections are encrypted.
    pub tls: bool,
    /// The maximum size of a message between neighbours, in bytes.
    pub message_bytes_max: usize,
    /// The maximum size of a one-shot message: a message that a non-neighbour sends over a temporary
    /// connection.
    pub one_shot_bytes_max: usize,
    /// The random seed. It must be different each time the node starts.
    pub seed: u64,
}

/// An event that a [`LinkedNode`] reports to its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeEvent {
    /// An event from the layer. One-shot application messages are also reported this way.
    Layer(OverlayEvent<BoxAddress>),
    /// A node could not be reached.
    Unreachable(BoxAddress),
}

impl Place {
    /// The node's port id. The nodes' port ids count down from `u32::MAX`, leaving the low ids to the
    /// enclosing agent.
    pub fn port(self) -> PortId {
        PortId(u32::MAX - self.0)
    }

    /// The place that owns this port id, or `None` if the port belongs to the enclosing agent.
    pub(super) fn of_port(port: PortId) -> Option<Self> {
        Some(Self(u32::MAX - port.0)).filter(|place| place.0 < PLACES_MAX)
    }

    /// The place that owns this dial token, or `None` if the token belongs to the enclosing agent.
    pub fn of_dial(token: u64) -> Option<Self> {
        let place = token.checked_sub(DIALS_FROM)? / super::mesh::DIALS_MAX;
        u32::try_from(place).ok().map(Self)
    }

    fn dials_from(self) -> u64 {
        DIALS_FROM + u64::from(self.0) * super::mesh::DIALS_MAX
    }
}

/// The maximum number of nodes per agent.
pub(super) const PLACES_MAX: u32 = 1 << 20;
/// The first dial token reserved for nodes. Lower tokens belong to the enclosing agent.
const DIALS_FROM: u64 = 1 << 63;

impl<L: Layer<BoxAddress>> LinkedNode<L>
where
    L::Msg: Plain + 'static,
{
    /// Creates a node without starting it. The caller must already have opened the node's port.
    pub fn new(place: Place, setup: NodeSetup, layer: L) -> Self {
        let NodeSetup { address, overlay, options, tls, message_bytes_max, one_shot_bytes_max, seed } = setup;
        let mut rng = Rng::new(seed);
        let identity =
            Identity { me: address, life: rng.number(), overlay, message_bytes_max, one_shot_bytes_max };
        Self {
            place,
            mesh: Mesh::new(address, options.dialect.format(identity), tls, place.dials_from()),
            node: Node::new(address, options, rng.number(), layer),
            has_left: false,
            events: VecDeque::new(),
        }
    }

    pub fn membership(&self) -> &HyParView<BoxAddress> {
        self.node.membership()
    }

    pub fn layer(&self) -> &L {
        self.node.layer()
    }

    /// Whether the wire protocol can encode this IP address as a node id.
    pub fn reaches(&self, ip: IpAddr) -> bool {
        self.mesh.format().reaches(ip)
    }

    /// Whether the wire protocol supports forwarding broadcasts.
    pub fn has_broadcasts(&self) -> bool {
        self.mesh.format().has_broadcasts()
    }

    /// How long a neighbour may leave queued bytes unread before it counts as stalled. `None` if the caller
    /// does not need to check for stalls.
    pub fn stuck_after(&self) -> Option<Duration> {
        self.mesh.format().stuck_after()
    }

    /// The connections that carry the links that are currently up.
    pub fn links_up(&self) -> impl Iterator<Item = Conn> {
        self.mesh.links_up()
    }

    /// The approximate size of the largest send queue, in bytes.
    pub fn waiting_bytes(&self) -> usize {
        self.mesh.waiting_bytes()
    }

    /// Whether all of the node's connections are closed.
    pub fn is_idle(&self) -> bool {
        self.mesh.is_idle()
    }

    /// Names and values of the counters.
    pub fn counters(&self) -> Vec<(&'static str, u64)> {
        let counts = &self.mesh.counts;
        let mut counters = vec![
            ("messages_not_understood", counts.not_understood),
            ("connections_refused", counts.refused),
            ("one_shots_dropped", counts.one_shots_dropped),
        ];
        counters.extend(self.node.counters());
        counters
    }
}

/// Inputs.
impl<L: Layer<BoxAddress>> LinkedNode<L>
where
    L::Msg: Plain + 'static,
{
    /// Starts the node.
    pub fn start(&mut self, now: Time) {
        self.node.start(now, &mut self.mesh);
        self.settle(now);
    }

    /// Joins the overlay through `contact`, which may be given by DNS name.
    pub fn join(&mut self, now: Time, contact: BoxAddress) {
        self.has_left = false;
        if contact.is_named() {
            self.mesh.find(contact);
        } else {
            self.node.join(now, contact, &mut self.mesh);
        }
        self.settle(now);
    }

    /// Leaves the overlay. The node has no neighbours until it joins again.
    pub fn leave(&mut self, now: Time) {
        self.has_left = true;
        self.node.leave(now, &mut self.mesh);
        self.settle(now);
    }

    /// Forgets a node that is known to have stopped ([`Node::forget`]).
    pub fn forget(&mut self, peer: BoxAddress, contact: bool) {
        self.node.forget(peer, contact);
    }

    /// Calls `act` on the layer, then sends the messages that it queued in [`Sends`].
    pub fn act<R>(&mut self, now: Time, act: impl FnOnce(&mut L, &mut Sends<BoxAddress, L::Msg>) -> R) -> R {
        let result = self.node.act(now, &mut self.mesh, act);
        self.settle(now);
        result
    }

    /// Sends an application message to one node, which need not be a neighbour. Returns `false` if too many
    /// one-shot messages are pending.
    pub fn send(&mut self, to: BoxAddress, message: &[u8]) -> bool {
        self.mesh.send_one_shot(to, &OneShot::Application(message))
    }

    /// Handles a network event. Returns the event unhandled if it does not belong to this node.
    pub fn on_event<'e>(&mut self, now: Time, event: NetworkEvent<'e>) -> Option<NetworkEvent<'e>> {
        match event {
            NetworkEvent::Opened { conn, by, .. } if self.is_own(by) => {
                self.mesh.opened(now, conn, by);
                self.read(now, conn, &[]);
            }
            NetworkEvent::Unreachable { token, .. } if self.is_own(Opening::Dialled(token)) => {
                self.mesh.unreachable(token);
            }
            NetworkEvent::Bytes { conn, bytes } if self.mesh.holds(conn) => self.read(now, conn, bytes),
            NetworkEvent::Drained { conn } if self.mesh.holds(conn) => self.mesh.drained(conn),
            NetworkEvent::Closed { conn, why } if self.mesh.holds(conn) => self.mesh.closed(conn, why),
            event => return Some(event),
        }
        self.settle(now);
        None
    }

    fn is_own(&self, by: Opening) -> bool {
        let place = match by {
            Opening::Accepted(port) => Place::of_port(port),
            Opening::Dialled(token) => Place::of_dial(token),
        };
        place == Some(self.place)
    }

    /// Runs all timers that have expired. Early or repeated calls are harmless.
    pub fn timeout(&mut self, now: Time) {
        self.mesh.timeout(now);
        self.node.timeout(now, &mut self.mesh);
        self.settle(now);
    }

    /// The time at which to call [`LinkedNode::timeout`] next.
    pub fn deadline(&self) -> Option<Time> {
        [self.mesh.deadline(), self.node.deadline()].into_iter().flatten().min()
    }

    fn read(&mut self, now: Time, conn: Conn, mut bytes: &[u8]) {
        while let Some(received) = self.mesh.read(conn, &mut bytes) {
            match received {
                Received::Links => {}
                Received::Message(from, message) => self.node.received(now, from, message, &mut self.mesh),
                Received::Control(control) => self.node.received_one_shot(now, control, &mut self.mesh),
                Received::Application(from, bytes) => {
                    self.events.push_back(NodeEvent::Layer(OverlayEvent::Direct(from, bytes)));
                }
            }
            self.settle(now);
        }
    }

    /// Passes link events to the node and layer events to the caller, until none are left.
    fn settle(&mut self, now: Time) {
        loop {
            if let Some(event) = self.mesh.next_event() {
                self.on_link_event(now, event);
            } else if let Some(event) = self.node.act(now, &mut self.mesh, |layer, _| layer.next_event()) {
                self.events.push_back(NodeEvent::Layer(event));
            } else {
                return;
            }
        }
    }

    fn on_link_event(&mut self, now: Time, event: LinkEvent) {
        let Self { mesh, node, .. } = self;
        match event {
            LinkEvent::Up(peer, epoch) => node.link_up(now, peer, epoch, mesh),
            LinkEvent::Down(peer, epoch, why) => {
                node.link_down(now, peer, epoch, why, mesh);
                if why == Why::Unreachable {
                    self.events.push_back(NodeEvent::Unreachable(peer));
                }
            }
            LinkEvent::Found(_) if self.has_left => {}
            LinkEvent::Found(contact) => node.join(now, contact, mesh),
        }
    }
}

/// Outputs.
impl<L: Layer<BoxAddress>> LinkedNode<L>
where
    L::Msg: Plain + 'static,
{
    /// The next network request to execute: connect, send or close. The node never asks to listen, because
    /// the caller opens the port.
    pub fn next_request(&mut self) -> Option<NetworkRequest> {
        self.mesh.next_request()
    }

    /// The next event for the caller.
    pub fn next_event(&mut self) -> Option<NodeEvent> {
        self.events.pop_front()
    }

    /// Enables or disables trace records.
    pub fn trace(&mut self, on: bool) {
        self.mesh.trace(on);
    }

    /// The next trace record.
    pub fn next_record(&mut self) -> Option<MeshRecord> {
        self.mesh.next_record()
    }
}
