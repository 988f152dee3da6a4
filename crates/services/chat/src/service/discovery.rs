//! Server discovery over UDP, using the protocol that the teams of a university class agreed on in 2017 (see
//! "The 2017 chat" in `docs/compatibility.md`).
//!
//! **Problem.** A client or another cluster knows a discovery address and a secret, but no live server.
//!
//! **Messages.** A datagram holds one `Route` with a `NetworkDiscoveryPacket`.
//! - A client is assigned a server round-robin or, on request, the server with the fewest sessions.
//! - A server of another cluster is told this server's client address. This server in turn remembers the
//!   requester's address under the tag (name) of the requester's cluster.
//! - The response goes to the datagram's source, and also to port 8888 of the address in the packet, where
//!   the class's programs listen. If the two addresses are the same, the response is sent only once.
//! - This cluster periodically sends such requests to the discovery ports of other clusters.
//!
//! **Invariants.**
//! - A sender without the secret gets no response and changes nothing. The secret is compared in constant
//!   time.
//! - One datagram triggers at most two small responses, and each source is rate limited.
//! - Only the leader of the replicated log has the discovery port open. If the old leader still holds the
//!   port, the new one keeps trying to open it.
//!
//! **Source.** The discovery protocol of the class's own chat.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use log::{info, warn};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Carries, NetworkEvent, NetworkRequest, Outbox, PortId, log_throttle};
use prost::Message as _;

use super::clusters::ClusterSettings;
use super::clusters::wire::{packet, server_of};
use crate::proto::network_discovery_packet::{Mode, Sender};
use crate::proto::route::{Path, Payload};
use crate::proto::{NetworkDiscoveryPacket, Route, read_route};

/// A live server of this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerLoad {
    /// The server's client address, as `host:port`.
    pub client: String,
    pub sessions: u64,
}

/// A change in what is known about another cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiscoveryEvent {
    /// A server of the cluster `tag` is reachable at this address.
    Here {
        /// The cluster's tag.
        tag: String,
        /// The server.
        server: SocketAddr,
    },
    /// The server is not reachable any more.
    Gone {
        /// The cluster's tag.
        tag: String,
        /// The server.
        server: SocketAddr,
    },
}

/// The discovery service of one server.
#[derive(Debug)]
pub(crate) struct Discovery {
    settings: ClusterSettings,
    leads: bool,
    port: PortState,
    /// The index of the server that the last client was sent to.
    next_server: usize,
    rate_limit: RateLimit,
    /// The time at which other clusters are polled next.
    poll_at: Time,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortState {
    Closed,
    Opening,
    Open,
    /// The port could not be opened. The next attempt is at this time.
    Retry(Time),
}

#[derive(Debug, Default)]
struct RateLimit {
    began: Time,
    total: u32,
    sources: SortedMap<IpAddr, u32>,
}

#[derive(Debug, Default)]
struct Counts {
    answered: u64,
    not_understood: u64,
    wrong_secret: u64,
    too_many: u64,
    not_opened: u64,
}

impl Discovery {
    /// Creates the service, which does nothing if `settings` has no discovery address.
    pub(crate) fn new(settings: ClusterSettings) -> Self {
        let (rate_limit, counts) = (RateLimit::default(), Counts::default());
        Self {
            settings,
            leads: false,
            port: PortState::Closed,
            next_server: 0,
            rate_limit,
            poll_at: Time::ZERO,
            counts,
        }
    }

    /// Sets this server's client address, as `host:port`.
    pub(crate) fn set_own_address(&mut self, own: &str) {
        own.clone_into(&mut self.settings.own);
    }

    /// Opens the discovery port if this server is the leader of the log, and closes it otherwise.
    pub(crate) fn leads<M>(&mut self, now: Time, leads: bool, out: &mut Outbox<M>) {
        self.leads = leads;
        match (leads, self.port) {
            (true, PortState::Closed) => self.open(now, out),
            (false, PortState::Opening | PortState::Open) => {
                out.outside(NetworkRequest::Shut { port: DISCOVERY_PORT });
                self.port = PortState::Closed;
            }
            (false, PortState::Retry(_)) => self.port = PortState::Closed,
            _ => {}
        }
    }

    fn open<M>(&mut self, now: Time, out: &mut Outbox<M>) {
        let Some(at) = self.settings.discovery else { return };
        self.port = PortState::Opening;
        self.poll_at = now;
        out.outside(NetworkRequest::Listen { port: DISCOVERY_PORT, at, carries: Carries::Datagrams });
    }

    /// Handles a network event, ignoring events for other ports. `servers` lists the live servers in a stable
    /// order. Returns an event if a server of another cluster has appeared or left.
    pub(crate) fn outside<M>(
        &mut self,
        now: Time,
        event: &NetworkEvent<'_>,
        servers: &[ServerLoad],
        out: &mut Outbox<M>,
    ) -> Option<DiscoveryEvent> {
        match event {
            NetworkEvent::Listening { port: DISCOVERY_PORT, at } if self.leads => {
                info!("messenger: discovery port is open at={at}");
                self.port = PortState::Open;
            }
            // This server lost leadership while the port was being opened.
            NetworkEvent::Listening { port: DISCOVERY_PORT, .. } => {
                out.outside(NetworkRequest::Shut { port: DISCOVERY_PORT });
            }
            NetworkEvent::NotListening { port: DISCOVERY_PORT, why } if self.port == PortState::Opening => {
                if log_throttle::should_log(&mut self.counts.not_opened) {
                    warn!("messenger: cannot open the discovery port, will retry: {why}");
                }
                self.port = PortState::Retry(now + OPEN_RETRY_DELAY);
            }
            NetworkEvent::Datagram { port: DISCOVERY_PORT, from, bytes } if self.leads => {
                return self.datagram(now, *from, bytes, servers, out);
            }
            _ => {}
        }
        None
    }

    /// The time at which [`Discovery::timeout`] has to be called next.
    pub(crate) fn deadline(&self) -> Option<Time> {
        match self.port {
            PortState::Retry(at) => Some(at),
            PortState::Open if !self.settings.ask.is_empty() => Some(self.poll_at),
            _ => None,
        }
    }

    pub(crate) fn timeout<M>(&mut self, now: Time, out: &mut Outbox<M>) {
        match self.port {
            PortState::Retry(at) if at <= now => self.open(now, out),
            PortState::Open if self.poll_at <= now => {
                self.poll_at = now + POLL_INTERVAL;
                let secret = self.settings.between.as_ref();
                if let Some(packet) = packet(&self.settings, secret, Mode::Request, &self.settings.own) {
                    let bytes = datagram_of(0, packet);
                    for to in self.settings.ask.iter().copied() {
                        send(to, bytes.clone(), out);
                    }
                }
            }
            _ => {}
        }
    }

    pub(crate) fn counters(&self) -> Vec<(&'static str, u64)> {
        let counts = &self.counts;
        vec![
            ("discovery_answered", counts.answered),
            ("discovery_not_understood", counts.not_understood),
            ("discovery_strangers", counts.wrong_secret),
            ("discovery_too_many", counts.too_many),
            ("discovery_not_opened", counts.not_opened),
        ]
    }

    fn datagram<M>(
        &mut self,
        now: Time,
        from: SocketAddr,
        bytes: &[u8],
        servers: &[ServerLoad],
        out: &mut Outbox<M>,
    ) -> Option<DiscoveryEvent> {
        let Some((id, packet)) = read(bytes) else {
            if log_throttle::should_log(&mut self.counts.not_understood) {
                warn!("messenger: ignored a datagram that is not a discovery request from={from}");
            }
            return None;
        };
        let is_cluster = packet.sender == i32::from(Sender::ExternalServerNode);
        let secret = if is_cluster { &self.settings.between } else { &self.settings.secret };
        if !secret.as_ref().is_some_and(|secret| secret.is(&packet.secret)) {
            if log_throttle::should_log(&mut self.counts.wrong_secret) {
                warn!("messenger: ignored a discovery request with the wrong secret from={from}");
            }
            return None;
        }
        let mode = Mode::try_from(packet.mode).ok()?;
        Sender::try_from(packet.sender).ok()?;
        if mode != Mode::Request {
            return self.cluster_event(mode, &packet, from).filter(|_| is_cluster);
        }
        if is_cluster && packet.group_tag.as_deref() == Some(&self.settings.group_tag) {
            // Ignore a request from a server of this same cluster.
            return None;
        }
        if !self.rate_limit.admits(now, from.ip().to_canonical()) {
            if log_throttle::should_log(&mut self.counts.too_many) {
                warn!("messenger: too many discovery requests from={from}");
            }
            return None;
        }
        let found = if is_cluster { self.cluster_event(mode, &packet, from) } else { None };
        let server = if is_cluster { &self.settings.own } else { self.next(servers, &packet)? };
        let secret = if is_cluster { &self.settings.between } else { &self.settings.secret };
        let answer = self::packet(&self.settings, secret.as_ref(), Mode::Response, server)?;
        self.counts.answered += 1;
        let bytes = datagram_of(id, answer);
        let named = packet.node_address.parse::<IpAddr>().ok();
        let named = named.map(|ip| SocketAddr::new(ip.to_canonical(), CLASS_PORT)).filter(is_unicast);
        if let Some(named) = named.filter(|named| *named != from) {
            send(named, bytes.clone(), out);
        }
        send(from, bytes, out);
        found
    }

    /// Extracts what a packet reports about a server of another cluster.
    fn cluster_event(
        &self,
        mode: Mode,
        packet: &NetworkDiscoveryPacket,
        from: SocketAddr,
    ) -> Option<DiscoveryEvent> {
        let tag = packet.group_tag.clone()?;
        let is_other = tag != self.settings.group_tag && super::clusters::check_tag(&tag).is_ok();
        let server = server_of(packet, from.ip()).filter(|_| is_other)?;
        Some(if mode == Mode::RemoveNode {
            DiscoveryEvent::Gone { tag, server }
        } else {
            DiscoveryEvent::Here { tag, server }
        })
    }

    /// Chooses the server for a client.
    fn next<'s>(&mut self, servers: &'s [ServerLoad], packet: &NetworkDiscoveryPacket) -> Option<&'s String> {
        let server = if packet.least_loaded == Some(true) {
            servers.iter().min_by_key(|server| server.sessions)
        } else {
            self.next_server = self.next_server.wrapping_add(1);
            servers.get(self.next_server.checked_rem(servers.len())?)
        };
        server.map(|server| &server.client)
    }
}

impl RateLimit {
    fn admits(&mut self, now: Time, source: IpAddr) -> bool {
        if now.since(self.began) >= WINDOW {
            *self = Self { began: now, ..Self::default() };
        }
        if self.total >= ANSWERS_MAX {
            return false;
        }
        let of_source = self.sources.entry(source).or_default();
        if *of_source >= ANSWERS_PER_SOURCE_MAX {
            return false;
        }
        *of_source += 1;
        self.total += 1;
        true
    }
}

/// Decodes a datagram into its id and packet.
fn read(bytes: &[u8]) -> Option<(i64, NetworkDiscoveryPacket)> {
    let (route, _) = (bytes.len() <= DATAGRAM_BYTES_MAX).then(|| read_route(bytes).ok())??;
    match route.payload {
        Some(Payload::NetworkDiscoveryPacket(packet)) => Some((route.id, packet)),
        _ => None,
    }
}

fn datagram_of(id: i64, packet: NetworkDiscoveryPacket) -> Bytes {
    let payload = Some(Payload::NetworkDiscoveryPacket(packet));
    // Omit the header, which the programs of some teams in the class would misread.
    Route { id, path: Path::NetworkDiscovery.into(), payload, ..Route::default() }.encode_to_vec().into()
}

fn is_unicast(address: &SocketAddr) -> bool {
    !address.ip().is_unspecified() && !address.ip().is_multicast()
}

fn send<M>(to: SocketAddr, bytes: Bytes, out: &mut Outbox<M>) {
    out.outside(NetworkRequest::Datagram { port: DISCOVERY_PORT, to, bytes });
}

/// The id of the discovery port in network requests and events.
pub(crate) const DISCOVERY_PORT: PortId = PortId(2);
/// The port on which the class's programs expect responses.
pub(crate) const CLASS_PORT: u16 = 8888;
/// The size limit for incoming datagrams, in bytes. A valid packet is far shorter, even with names of maximum
/// length.
const DATAGRAM_BYTES_MAX: usize = 2048;
/// The delay before another attempt to open a port that is in use.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often other clusters are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const WINDOW: Duration = Duration::from_secs(1);
/// The per-second rate limit for one source address. It is generous because a whole classroom may share an
/// address.
const ANSWERS_PER_SOURCE_MAX: u32 = 200;
/// The per-second rate limit across all sources.
const ANSWERS_MAX: u32 = 2_000;

#[cfg(test)]
mod tests;
