//! The external network, which agents use through [`NetworkRequest`] and [`NetworkEvent`]. On it, agents
//! reach each other by address instead of by link. The caller (the test that uses the world) controls all
//! other endpoints: HTTP clients ([`World::request`]) and one external program with its own address
//! ([`OUTSIDE`]).
//!
//! Every agent has its own address ([`World::address`]), on which it can listen and which others can dial.
//! Connections deliver bytes in order, in reads of arbitrary size: one read may contain several frames, and
//! one frame may span several reads.
//!
//! Connections have the same faults as links. Partitions, stalls and pauses delay bytes, while breaks and
//! crashes drop the bytes in flight. Dead peers are detected according to the
//! [`FailureModel`](crate::FailureModel). Partitions only separate agents from each other, never from the
//! caller's endpoints.
//!
//! The world's *carrier* is the kind of network between its agents: `stream` or `datagram`. Connections
//! require the `stream` carrier, while HTTP and external datagrams work with both. The
//! [`Settings`](super::Settings) for loss, duplication and reordering apply to external datagrams on either
//! carrier.
//!
//! All of an agent's outputs are applied before any agent handles another input. Notifications are therefore
//! queued as [`PendingEvent`]s until the next event.

mod datagrams;
mod dials;
mod http;
mod pipes;
mod ports;
mod program;
mod streams;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{
    Conn, Exchange, Input, NetworkEvent, NetworkRequest, Opening, Peer, PortId, RangeRows, Stream, Why,
};
use ovid_trace::What;

use self::datagrams::Datagrams;
use self::dials::Dial;
use self::http::HttpCalls;
pub use self::http::{HttpOutcome, HttpReply, RequestId, SentRequest};
pub use self::pipes::ConnectionId;
pub(super) use self::pipes::PipeEnd;
use self::pipes::Pipes;
use self::ports::{Endpoint, Traffic};
pub use self::program::{OUTSIDE, OutsideEvent};
use super::{Agent, Event, World, mark};
use crate::Carrier;

/// The state of the external network.
#[derive(Debug)]
pub(super) struct ExternalNetwork {
    /// The random number generator for this network.
    rng: Rng,
    endpoints: SortedMap<Peer, Endpoint>,
    dials: SortedMap<u32, Dial>,
    dials_made: u32,
    pipes: Pipes,
    datagrams: Datagrams,
    calls: HttpCalls,
}

impl ExternalNetwork {
    pub(super) fn new(rng: Rng) -> Self {
        let (endpoints, dials) = (SortedMap::new(), SortedMap::new());
        Self {
            rng,
            endpoints,
            dials,
            dials_made: 0,
            pipes: Pipes::default(),
            datagrams: Datagrams::default(),
            calls: HttpCalls::default(),
        }
    }
}

/// A network event that has not been delivered to its agent yet.
#[derive(Debug)]
enum PendingEvent {
    Listening {
        port: PortId,
        at: SocketAddr,
    },
    NotListening {
        port: PortId,
        why: String,
    },
    Opened {
        conn: Conn,
        by: Opening,
        peer: SocketAddr,
        other: Peer,
    },
    Unreachable {
        token: u64,
        why: &'static str,
    },
    Drained {
        conn: Conn,
    },
    Closed {
        conn: Conn,
        why: Why,
        other: Peer,
    },
    HttpClosed {
        exchange: Exchange,
    },
    /// The result of a range scan of the agent's rows. It is always empty, because the logs that the
    /// simulator provides store no rows.
    Looked {
        token: u64,
    },
}

/// An agent's IP address, which is the same in every world.
pub fn address_of(peer: Peer) -> IpAddr {
    if peer == OUTSIDE {
        return IpAddr::V4(OUTSIDE_ADDRESS);
    }
    let [_, high, middle, low] = (peer.0 + 1).to_be_bytes();
    IpAddr::V4(Ipv4Addr::new(NETWORK, high, middle, low))
}

impl<A: Agent> World<A> {
    /// An agent's IP address on the external network.
    pub fn address(&self, peer: Peer) -> IpAddr {
        address_of(peer)
    }

    /// Applies [`Output::Outside`](ovid_agent::Output::Outside).
    pub(super) fn handle_request(&mut self, peer: Peer, request: NetworkRequest) {
        if self.settings.carrier == Carrier::Datagram && needs_connections(&request) {
            let what = format!(
                "agent {} tried to dial or listen, but the datagram carrier has no connections",
                self.name_of(peer)
            );
            return self.report_violation("outputs", what);
        }
        match request {
            NetworkRequest::Listen { port, at, carries } => self.listen(peer, port, at, carries.into()),
            NetworkRequest::Serve { port, at, http } => {
                self.listen(peer, port, at, Traffic::Http(http.into()));
            }
            NetworkRequest::Shut { port } => {
                self.digest(mark::OUTSIDE, peer, u64::from(port.0));
                self.endpoint(peer).shut(port);
            }
            NetworkRequest::Connect { token, to, stream } => self.dial(peer, token, to, stream),
            NetworkRequest::Dial { token, to, frame_bytes_max, tls } => {
                self.dial(peer, token, to, Stream::of_frames(frame_bytes_max, tls));
            }
            NetworkRequest::Respond { to, response } => self.respond(peer, to, response),
            NetworkRequest::HttpBody { to, bytes, last } => self.continue_response(peer, to, bytes, last),
            // An empty `Frames` encodes `NetworkRequest::pace`, which this simulator ignores.
            NetworkRequest::Frames { bytes, .. } if bytes.is_empty() => {}
            NetworkRequest::Frames { conn, bytes } => self.send_frames(peer, conn, bytes),
            NetworkRequest::HangUp { conn } => self.hang_up(peer, conn),
            NetworkRequest::Datagram { port, to, bytes } => {
                self.send_network_datagram(peer, port, to, &bytes);
            }
        }
    }

    /// Answers a range scan for an agent whose log has no rows.
    pub(super) fn answer_empty_scan(&mut self, peer: Peer, token: u64) {
        self.queue_event(peer, PendingEvent::Looked { token });
    }

    fn endpoint(&mut self, peer: Peer) -> &mut Endpoint {
        self.outside.endpoints.entry(peer).or_default()
    }

    /// The agent at an address, if there is one. A loopback address means `from` itself.
    fn agent_at(&self, from: Peer, ip: IpAddr) -> Option<Peer> {
        let ip = ip.to_canonical();
        if ip.is_loopback() || ip.is_unspecified() {
            return Some(from);
        }
        if ip == OUTSIDE_ADDRESS {
            return Some(OUTSIDE);
        }
        let IpAddr::V4(ip) = ip else { return None };
        let [network, high, middle, low] = ip.octets();
        let number = u32::from_be_bytes([0, high, middle, low]).checked_sub(1)?;
        let known = network == NETWORK && (number as usize) < self.nodes.len();
        known.then_some(Peer(number))
    }

    /// Queues an event for an agent until all outputs have been applied.
    fn queue_event(&mut self, to: Peer, event: PendingEvent) {
        let incarnation = self.incarnation_of(to);
        self.endpoint(to).events.push_back(event);
        self.push(self.now, Event::Network { peer: to, incarnation });
    }

    pub(super) fn apply_network_event(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Network { peer, incarnation };
        if self.incarnation_of(peer) != incarnation || self.hold(peer, event) {
            return;
        }
        let Some(event) = self.endpoint(peer).events.pop_front() else { return };
        self.record_event(peer, &event);
        let event = match event {
            PendingEvent::Listening { port, at } => NetworkEvent::Listening { port, at },
            PendingEvent::NotListening { port, ref why } => NetworkEvent::NotListening { port, why },
            PendingEvent::Opened { conn, by, peer, .. } => NetworkEvent::Opened { conn, by, peer },
            PendingEvent::Unreachable { token, why } => NetworkEvent::Unreachable { token, why },
            PendingEvent::Drained { conn } => NetworkEvent::Drained { conn },
            PendingEvent::Closed { conn, why, .. } => NetworkEvent::Closed { conn, why },
            PendingEvent::HttpClosed { exchange } => NetworkEvent::HttpClosed { exchange },
            PendingEvent::Looked { token } => {
                let looked = RangeRows { token, rows: Vec::new(), more: false };
                return self.apply_input(peer, Input::Looked { looked });
            }
        };
        self.deliver_event(peer, event);
    }

    /// Delivers an event to an agent, or records it for the caller if it is for the external program.
    fn deliver_event(&mut self, to: Peer, event: NetworkEvent<'_>) {
        if to == OUTSIDE {
            self.happened.outside.extend(OutsideEvent::all_of(event));
        } else {
            self.apply_input(to, Input::Outside(event));
        }
    }

    /// The number of times that an agent has crashed. The external program never crashes.
    fn incarnation_of(&self, peer: Peer) -> u32 {
        self.nodes.get(peer.index()).map_or(0, |node| node.incarnation)
    }

    /// Records an event in the digest and the trace.
    fn record_event(&mut self, peer: Peer, event: &PendingEvent) {
        let detail = match *event {
            PendingEvent::Listening { at, .. } => u64::from(at.port()),
            PendingEvent::NotListening { port, .. } => u64::from(port.0),
            PendingEvent::Opened { conn, .. }
            | PendingEvent::Drained { conn }
            | PendingEvent::Closed { conn, .. } => conn.0,
            PendingEvent::Unreachable { token, .. } | PendingEvent::Looked { token } => token,
            PendingEvent::HttpClosed { exchange } => exchange.0,
        };
        let kind = match event {
            PendingEvent::Listening { .. } => 1,
            PendingEvent::NotListening { .. } => 2,
            PendingEvent::Opened { .. } => 3,
            PendingEvent::Unreachable { .. } => 4,
            PendingEvent::Drained { .. } => 5,
            PendingEvent::Closed { .. } => 6,
            PendingEvent::Looked { .. } => 7,
            PendingEvent::HttpClosed { .. } => 8,
        };
        self.digest(mark::NETWORK_EVENT, peer, kind);
        self.digest.word(detail);
        self.trace_event(peer, |world| match *event {
            PendingEvent::Opened { conn, other, .. } => {
                What::Up { peer: world.name_of(other), link: PipeEnd::of(conn).pipe.to_string() }
            }
            PendingEvent::Closed { conn, why, other } => What::Down {
                peer: world.name_of(other),
                link: PipeEnd::of(conn).pipe.to_string(),
                why: why.to_string(),
            },
            PendingEvent::Unreachable { token, why } => {
                What::Note { text: format!("dial {token} fails: {why}") }
            }
            PendingEvent::HttpClosed { exchange } => {
                What::Note { text: format!("the client of request {} no longer waits", exchange.0) }
            }
            ref other => What::Note { text: format!("network event: {other:?}") },
        });
    }

    /// Closes the ports and connections of a crashed agent. The failure model decides when its peers notice.
    pub(super) fn crash_outside(&mut self, peer: Peer) {
        self.outside.endpoints.remove(&peer);
        self.outside.dials.retain(|_, dial| dial.from != peer);
        for pipe in self.outside.pipes.of(peer) {
            self.pipe_end_died(pipe, peer);
        }
        self.crash_calls(peer);
    }

    /// After a fault has ended, delivers the bytes that it blocked and notifies the agents that can now
    /// detect a dead peer.
    pub(super) fn resume_connections(&mut self) {
        for pipe in self.outside.pipes.ids() {
            self.resume_connection(pipe);
        }
    }
}

fn needs_connections(request: &NetworkRequest) -> bool {
    match request {
        NetworkRequest::Dial { .. } | NetworkRequest::Connect { .. } => true,
        NetworkRequest::Listen { carries, .. } => carries.stream().is_some(),
        _ => false,
    }
}

/// The first octet of every agent's address.
const NETWORK: u8 = 10;
/// The address of the external program, from a range reserved for documentation (RFC 5737).
const OUTSIDE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// How long a dial waits for an answer, for example during a partition.
const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
