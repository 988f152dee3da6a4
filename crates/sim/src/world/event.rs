//! The scheduled events of a world, and those that wait for a paused agent.

use ovid_agent::{Epoch, Peer, Session, Why};

use super::flights::Slot;
use super::links::LinkId;
use super::outside::{ConnectionId, RequestId};

/// A scheduled event. If it may become obsolete before it is due, it carries a generation or an incarnation.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Start {
        peer: Peer,
    },
    Timeout {
        peer: Peer,
        generation: u32,
    },
    /// The first message in one direction of a link arrives.
    Lane {
        link: LinkId,
        from_high: bool,
        generation: u32,
    },
    /// A message that travels without a link arrives: a datagram, or a one-shot message.
    Datagram {
        slot: Slot,
    },
    /// A message of an agent to itself arrives.
    Loopback {
        slot: Slot,
        incarnation: u32,
    },
    Connect {
        link: LinkId,
        generation: u32,
    },
    /// Connecting takes too long: the agents that requested the link learn that the peer is unreachable.
    GiveUp {
        link: LinkId,
        generation: u32,
    },
    /// The next agent in [`World::link_downs`](super::World) learns that its link is down.
    LinkDown,
    /// The end that still considers a link up has detected that its peer is dead.
    Noticed {
        link: LinkId,
        generation: u32,
    },
    Synced {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent learns that its proposal was refused.
    Refused {
        peer: Peer,
        incarnation: u32,
    },
    /// An agent's barrier on its log completes.
    Barrier {
        peer: Peer,
        incarnation: u32,
    },
    /// A write of an agent that implements a log itself is durable.
    Stored {
        peer: Peer,
        incarnation: u32,
    },
    /// The result of a read of such an agent is available.
    Found {
        peer: Peer,
        incarnation: u32,
    },
    /// Such an agent learns that its disk has failed.
    StoreFailed {
        peer: Peer,
        incarnation: u32,
    },
    /// The queue of a link is over its limit.
    Full {
        link: LinkId,
        generation: u32,
    },
    /// The next event from outside of the grid reaches an agent.
    Network {
        peer: Peer,
        incarnation: u32,
    },
    /// The outcome of a dial is determined.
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
    /// A datagram from outside of the grid arrives at a port.
    NetworkDatagram {
        datagram: u32,
    },
    /// An HTTP request arrives at an agent, or one that waited there gets its turn.
    HttpRequest {
        request: RequestId,
    },
    /// An agent has had all the time that it may take for a response.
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
    /// A long computation has finished.
    Computed {
        peer: Peer,
        incarnation: u32,
    },
    /// A command of an agent has finished.
    Ran {
        peer: Peer,
        number: u64,
    },
}

/// An event that waits until a paused agent resumes.
#[derive(Debug)]
pub(super) enum Held {
    Event(Event),
    LinkDown { peer: Peer, epoch: Epoch, why: Why },
    Command { session: Session, line: String },
}
