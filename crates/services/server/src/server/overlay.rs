//! The role of an overlay member: a server that hosts a chat room, and sends its messages over a sparse graph
//! of servers (the overlay) instead of a full mesh.
//!
//! The chat room is the same as on a lab server. Next to it runs the *node*, which implements the overlay:
//! membership, broadcast and the table of live servers. The node itself opens and closes the links to its
//! neighbours, so the server treats them like an agent's connections and does not use its link manager. Lines
//! that the chat room sends to everyone become a broadcast, and a received broadcast becomes lines for the
//! chat room.
//!
//! Other programs can connect to the server's command port and send commands (see `commands`) to join the
//! overlay, list the neighbours, subscribe to events with `watch`, and send messages. Each such connection is
//! a *session*. Subscribed sessions receive neighbour changes and broadcasts in the order in which they
//! happened.

mod commands;
mod contacts;
mod join;
mod join_queue;
mod links;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use log::{info, warn};
use ovid_agent::grid::{BoxAddress, Grid};
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::wire::{Messages, PeerLine, msg_prefix};
use ovid_agent::{AgentBytes, Audience, Input, NetworkEvent, Output, Peer, log_throttle};
use ovid_overlay::{LinkedNode, NodeEvent, NodeSetup, Options, OverlayEvent, Place, Service, ServiceOptions};

use self::contacts::Contacts;
use self::join_queue::{Absent, JoinQueue};
use super::agents::QueuedInput;
use super::chatroom::CHATROOM;
use super::core::{Core, Role, SessionOutput};
use super::master::Batch;
use super::outputs::{ConnId, ListenerId};
use super::settings::Settings;

/// Everything needed to create an overlay member.
#[derive(Clone, Debug)]
pub struct OverlaySetup {
    /// The server's id and the total number of servers.
    pub grid: Grid,
    /// The address at which other servers reach this one. It also identifies the server.
    pub address: BoxAddress,
    /// The servers to join through, in order.
    pub contacts: Vec<BoxAddress>,
    /// The parameters of the overlay.
    pub options: Options,
    /// Must increase with each start of this server. The Unix time in milliseconds works.
    pub incarnation: u64,
    /// The random seed.
    pub seed: u64,
}

/// The state of an overlay member.
#[derive(Debug)]
pub(super) struct OverlayRole {
    grid: Grid,
    address: BoxAddress,
    node: OverlayNode,
    /// The listener for links, which the event loop has already opened.
    listener: Option<ListenerId>,
    /// The names of links in traces.
    link_labels: SortedMap<BoxAddress, String>,
    /// The contacts given at startup.
    first_contacts: Vec<BoxAddress>,
    /// How long the node waits for a response from another server.
    timeout: Duration,
    joins: JoinQueue,
    absent: Absent,
    /// Contacts given by host name.
    contacts: Contacts,
    /// The sessions that receive neighbour changes and direct messages.
    watchers: SortedSet<ConnId>,
    /// The watchers that also receive broadcasts.
    broadcast_watchers: SortedSet<ConnId>,
    misunderstood: u64,
    bad_lines: u64,
}

/// The part of a server that implements the overlay.
type OverlayNode = LinkedNode<Service<BoxAddress>>;

/// The node's agent id. It cannot collide with a server id.
const NODE: Peer = Peer(u32::MAX - 1);
/// The name of the overlay that these servers form. Programs that use another name cannot join it.
const OVERLAY: &str = "ovid server";

/// The number of bytes by which a broadcast may exceed the maximum line length. A broadcast carries all lines
/// that one read from a session completes, and the first of them may have begun in the previous read.
const BATCH_BYTES: usize = 128 << 10;
/// The number of bytes by which a frame may exceed the maximum broadcast size. Neighbours retransmit several
/// missed broadcasts in one frame.
const RETRANSMIT_BYTES: usize = 512 << 10;
/// The size limit of a message from a server that is not a neighbour. This is enough for a few hundred
/// addresses.
const ONE_SHOT_BYTES_MAX: usize = 16 << 10;

impl OverlaySetup {
    fn into_role(self, payload_bytes_max: usize) -> OverlayRole {
        let Self { grid, address, contacts, options, incarnation, seed } = self;
        let mut service = ServiceOptions::default();
        service.broadcast.tree.payload_bytes_max = payload_bytes_max;
        let service = Service::new(address, grid.id().0, incarnation, service);
        let timeout = options.timeout;
        let node = NodeSetup {
            address,
            overlay: OVERLAY.to_owned(),
            options,
            tls: false,
            message_bytes_max: payload_bytes_max + RETRANSMIT_BYTES,
            one_shot_bytes_max: ONE_SHOT_BYTES_MAX,
            seed,
        };
        OverlayRole {
            grid,
            address,
            first_contacts: contacts,
            timeout,
            joins: JoinQueue::default(),
            absent: Absent::default(),
            contacts: Contacts::default(),
            node: LinkedNode::new(Place(0), node, service),
            listener: None,
            link_labels: SortedMap::new(),
            watchers: SortedSet::new(),
            broadcast_watchers: SortedSet::new(),
            misunderstood: 0,
            bad_lines: 0,
        }
    }
}

impl OverlayRole {
    /// Whether this server has no neighbours.
    fn is_alone(&self) -> bool {
        self.node.membership().active().next().is_none()
    }

    fn refuse_broadcast(&mut self, why: &str) {
        if log_throttle::should_log(&mut self.misunderstood) {
            warn!("overlay: broadcast refused why=\"{why}\" so_far={}", self.misunderstood);
        }
    }
}

impl Role for OverlayRole {
    fn agent_of_session(&self, _: ConnId) -> Option<Peer> {
        Some(CHATROOM)
    }

    fn agent_name(&self, _: Peer) -> &'static str {
        "chatroom"
    }

    fn command(core: &mut Core<Self>, batch: &mut Batch<'_>, line: &[u8], _: Option<Peer>, now: Time) {
        core.overlay_command(batch, line, now);
    }

    fn session_closed(core: &mut Core<Self>, conn: ConnId) {
        core.role.watchers.remove(&conn);
        core.role.broadcast_watchers.remove(&conn);
    }

    fn is_paused(core: &Core<Self>, _: ConnId, now: Time) -> bool {
        core.connections.is_congested(now)
    }

    fn link_accepted(core: &mut Core<Self>, now: Time) -> ConnId {
        core.accept_neighbour(now)
    }

    fn network_event(core: &mut Core<Self>, _: Peer, event: NetworkEvent<'_>, now: Time) {
        core.with_node(now, |node| node.on_event(now, event).is_none());
    }

    fn execute(core: &mut Core<Self>, _: Peer, output: Output<AgentBytes>, now: Time) {
        // The chat room has no other outputs.
        if let Output::Lines { to: Audience::Everyone, lines } = output {
            core.broadcast(&lines, now);
        }
    }

    fn deliver_queued(core: &mut Core<Self>, agent: Peer, queued: QueuedInput, now: Time) {
        match queued {
            QueuedInput::Start => core.start_agent(agent, now),
            QueuedInput::Network(outcome) => core.deliver_outcome(agent, outcome, now),
            // No other input is ever queued for the chat room or the node.
            _ => {}
        }
    }

    fn timeout(core: &mut Core<Self>, now: Time) {
        if core.role.deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        core.with_node(now, |node| node.timeout(now));
        core.look_up_contacts(now);
        core.start_due_joins(now);
        core.drop_stuck_neighbours(now);
    }

    fn deadline(&self) -> Option<Time> {
        [self.node.deadline(), self.joins.deadline(), self.contacts.deadline()].into_iter().flatten().min()
    }
}

impl Core<OverlayRole> {
    pub(super) fn of_overlay(
        settings: Settings,
        setup: OverlaySetup,
        log_bytes_max: usize,
        now: Time,
    ) -> Self {
        let (contacts, own, address) = (setup.contacts.clone(), setup.grid.id(), setup.address);
        let carries = setup.options.dialect.port(OVERLAY, false);
        let payload_bytes_max = settings.links.line_bytes_max + BATCH_BYTES;
        let queue_bytes_max = settings.links.queue_bytes_max;
        let mut core = Self::new(settings, setup.into_role(payload_bytes_max), now);
        core.connections.allow_queues_of(queue_bytes_max);
        let port = Place(0).port();
        core.role.listener = core.connections.adopt(NODE, port, address.socket(), carries, &mut core.outputs);
        core.role.node.trace(core.tracing.is_on());
        core.host_chatroom(own, log_bytes_max, true);
        core.with_node(now, |node| node.start(now));
        for contact in contacts {
            core.ask_contact(contact, now);
        }
        core.work(now);
        core
    }

    /// Runs `act` on the node, executes the node's requests, and handles its events.
    fn with_node<T>(&mut self, now: Time, act: impl FnOnce(&mut OverlayNode) -> T) -> T {
        let result = self.with_node_deferring_events(now, act);
        while let Some(event) = self.role.node.next_event() {
            self.handle_node_event(event, now);
        }
        result
    }

    /// Runs `act` on the node and executes the node's requests. Unlike `with_node`, it does not handle the
    /// node's events: they stay queued until the next call of `with_node`.
    fn with_node_deferring_events<T>(&mut self, now: Time, act: impl FnOnce(&mut OverlayNode) -> T) -> T {
        let result = act(&mut self.role.node);
        self.trace_node(now);
        while let Some(request) = self.role.node.next_request() {
            self.execute_for_node(request, now);
        }
        result
    }

    fn handle_node_event(&mut self, event: NodeEvent, now: Time) {
        let event = match event {
            NodeEvent::Layer(event) => event,
            NodeEvent::Unreachable(peer) => return self.note_unreachable(peer),
        };
        match event {
            OverlayEvent::LinkUp(peer) => {
                info!("overlay: link up peer={peer}");
                self.note_joined(peer);
                self.notify_watchers(|| format!("link_up {peer}"));
            }
            OverlayEvent::LinkDown(peer, reason) => {
                info!("overlay: link down peer={peer} why=\"{reason}\"");
                self.notify_watchers(|| format!("link_down {peer} {}", reason.to_string().replace(' ', "_")));
            }
            OverlayEvent::Direct(from, bytes) => {
                self.notify_watchers(|| format!("message {from} {}", STANDARD.encode(&bytes)));
            }
            OverlayEvent::Delivered(broadcast) => self.received_broadcast(&broadcast.payload, now),
        }
    }

    /// Sends a line to all watching sessions. `line` is called only if there are any.
    fn notify_watchers(&mut self, line: impl FnOnce() -> String) {
        if !self.role.watchers.is_empty() {
            let line = Bytes::from(line());
            let lines = self.role.watchers.iter().map(|conn| SessionOutput::Line(*conn, line.clone()));
            self.session_outputs.extend(lines);
        }
    }

    /// Delivers a received broadcast, which contains lines from one server, to the chat room.
    fn received_broadcast(&mut self, lines: &Bytes, now: Time) {
        let role = &mut *self.role;
        let first = lines.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let sender = match PeerLine::parse(first) {
            Ok(line) => line.sender(),
            Err(error) => {
                if log_throttle::should_log(&mut role.misunderstood) {
                    warn!("overlay: broadcast not understood why=\"{error}\" so_far={}", role.misunderstood);
                }
                return;
            }
        };
        for conn in &role.broadcast_watchers {
            let each = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            self.session_outputs.extend(each.map(|line| SessionOutput::Line(*conn, lines.slice_ref(line))));
        }
        let mut bad_lines = 0;
        let prefix = msg_prefix(sender);
        let lines = Messages::new(lines, sender, &prefix, &mut bad_lines);
        self.deliver(CHATROOM, Input::Lines { from: Peer(u32::from(sender.0)), lines }, now);
        self.role.bad_lines += bad_lines;
    }

    /// Broadcasts the chat room's lines to all servers.
    fn broadcast(&mut self, lines: &Bytes, now: Time) {
        if !self.role.node.has_broadcasts() {
            return self.role.refuse_broadcast("--wire gen_hypar does not support broadcasts");
        }
        let sent = self.with_node_deferring_events(now, |node| {
            node.act(now, |service, sends| service.broadcast(now, lines, sends))
        });
        if let Err(refused) = sent {
            self.role.refuse_broadcast(&refused.to_string());
        }
    }

    /// Leaves the overlay gracefully, so that other servers need not wait for failure detection.
    pub(super) fn leave(&mut self, now: Time) {
        self.with_node(now, |node| {
            node.act(now, |service, sends| service.leave(now, sends));
            node.leave(now);
        });
    }
}
