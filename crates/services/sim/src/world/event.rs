//! The world's scheduled events, and the events deferred for a paused agent.

use ovid_agent::{Epoch, Peer, Session, Why};

use super::flights::Slot;
use super::links::LinkId;
use super::outside::{ConnectionId, RequestId};

/// A scheduled event. Some events can become stale before they are due. To make that detectable, they carry
/// the `generation` of their link or timer, or the `incarnation` (crash count) of their agent.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Start {
        peer: Peer,
    },
    Timeout {
        peer: Peer,
        generation: u32,
    },
    /// The next message in one direction of a link arrives. `from_high` says whether the sender is the agent
    /// with the higher number.
    Lane {
        link: LinkId,
        from_high: bool,
        generation: u32,
    },
    /// A message arrives without a link: a datagram or a one-shot message.
    Datagram {
        slot: Slot,
    },
    /// A message that an agent sent to itself arrives.
    Loopback {
        slot: Slot,
        incarnation: u32,
    },
    Connect {
        link: LinkId,
        generation: u32,
    },
    /// Connecting has timed out. The agents that requested the link learn that the peer is unreachable.
    GiveUp {
        link: LinkId,
        generation: u32,
    },
    /// The next agent in [`World::link_downs`](super::World) learns that its link is down.
    LinkDown,
    /// The surviving end of a link detects that its peer is dead.
    Noticed {
        link: LinkId,
        generation: u32,
    },
    Synced {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent learns that its log has refused a record that it proposed.
    Refused {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent's read barrier completes, which confirms that it has caught up with its log.
    Barrier {
        peer: Peer,
        incarnation: u32,
    },
    /// A write to an agent's `Store` becomes durable.
    Stored {
        peer: Peer,
        incarnation: u32,
    },
    /// A read from an agent's `Store` completes.
    Found {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent learns that its `Store` has failed.
    StoreFailed {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent gets a report on the free disk space of its `Store`.
    Space {
        peer: Peer,
    },
    /// A link's queue has exceeded its limit.
    Full {
        link: LinkId,
        generation: u32,
    },
    /// The next event from the external network reaches an agent.
    Network {
        peer: Peer,
        incarnation: u32,
    },
    /// An outgoing connection attempt completes.
    Dial {
        dial: u32,
    },
    /// The next bytes in one direction of a connection arrive.
    Chunk {
        pipe: ConnectionId,
        from_acceptor: bool,
    },
    /// A connection breaks.
    CutPipe {
        pipe: ConnectionId,
        by_acceptor: bool,
        why: Why,
    },
    /// A datagram on the external network arrives at a port.
    NetworkDatagram {
        datagram: u32,
    },
    /// An HTTP request arrives at an agent, or a queued request is admitted.
    HttpRequest {
        request: RequestId,
    },
    /// An HTTP request times out.
    HttpLate {
        request: RequestId,
    },
    /// The next part of a response arrives at its client.
    HttpPart {
        request: RequestId,
    },
    /// A client has closed its connection before the end of the response.
    HttpGone {
        request: RequestId,
    },
    /// A long computation finishes.
    Computed {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent's operating system command or outgoing HTTP request finishes.
    Ran {
        peer: Peer,
        number: u64,
    },
}

/// An event deferred until a paused agent resumes.
#[derive(Debug)]
pub(super) enum Held {
    Event(Event),
    LinkDown { peer: Peer, epoch: Epoch, why: Why },
    Command { session: Session, line: String },
}
