//! A cluster's ports and connections.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::Bytes;
use log::{error, warn};
use ovid_agent::time::Time;
use ovid_agent::{Carries, NetworkEvent, NetworkRequest, Opening, Outbox, PortId, log_throttle};

use super::{Overlay, Ports};
use crate::daemon::cluster::Cluster;
use crate::daemon::quorum::packet::Local;
use crate::daemon::streams::Streams;

impl Overlay {
    pub(super) fn open_ports(&self, out: &mut Outbox<Local>) {
        let Self { settings, ports, .. } = self;
        let mut listen = |port, at, carries| out.outside(NetworkRequest::Listen { port, at, carries });
        listen(ports.datagrams(), settings.at, Carries::Datagrams);
        listen(ports.streams(), settings.at, Carries::Stream(Streams::stream()));
        let Some(group) = settings.discovery else { return };
        let any =
            if group.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let carries =
            Carries::Multicast { group: group.ip(), interface: settings.discovery_interface, ttl: 1 };
        listen(ports.discovery(), SocketAddr::new(any, group.port()), carries);
        if self.multicast_port() != ports.datagrams() {
            listen(self.multicast_port(), SocketAddr::new(any, 0), carries);
        }
    }

    /// The port from which to multicast. A port bound to the wildcard address sends along the default route,
    /// so sending on a specific interface needs a separate port. The discovery port cannot be used, because
    /// all daemons on a host share it and a reply would reach only one of them.
    pub(super) fn multicast_port(&self) -> PortId {
        let is_routed = self.settings.discovery_interface == 0 || !self.settings.at.ip().is_unspecified();
        if is_routed { self.ports.datagrams() } else { self.ports.greetings() }
    }

    /// Handles a network event. Returns `false` if it is not for this cluster.
    pub(in crate::daemon) fn network(
        &mut self,
        now: Time,
        event: &NetworkEvent<'_>,
        out: &mut Outbox<Local>,
    ) -> bool {
        let is_own = self.membership_event(now, event) || self.checks.network(now, event);
        if is_own {
            self.flush(now, out);
        }
        is_own
    }

    /// Handles an event of the ports and connections between members. Returns `false` for any other event.
    fn membership_event(&mut self, now: Time, event: &NetworkEvent<'_>) -> bool {
        let is_own = |port: PortId| port.0 / Ports::PER_OVERLAY == self.ports.0 / Ports::PER_OVERLAY;
        match *event {
            NetworkEvent::Datagram { port, from, bytes } if is_own(port) => {
                let is_local = from.ip().to_canonical().is_loopback();
                if !self.cluster.received(now, from, &mut bytes.to_vec()) && is_local {
                    self.unopened.push((from, Bytes::copy_from_slice(bytes)));
                }
            }
            NetworkEvent::Listening { port, .. } if is_own(port) => {}
            NetworkEvent::NotListening { port, why } if is_own(port) => {
                error!("gossip: port not open overlay={} at={} why=\"{why}\"", self.name(), self.settings.at);
            }
            NetworkEvent::Opened { conn, by: Opening::Accepted(port), peer } if is_own(port) => {
                self.streams.accepted(now, conn, peer);
            }
            NetworkEvent::Opened { conn, by: Opening::Dialled(token), peer }
                if self.streams.opened(token, conn) =>
            {
                self.cluster.stream_opened(peer);
            }
            NetworkEvent::Unreachable { token, why } => {
                let Some(to) = self.streams.unreachable(token) else { return false };
                self.cluster.stream_failed(now, to, why);
            }
            NetworkEvent::Closed { conn, .. } => {
                let Some(peer) = self.streams.closed(conn) else { return false };
                self.cluster.stream_closed(peer);
            }
            NetworkEvent::Frames { conn, ref frames } => {
                let Some(peer) = self.streams.peer(now, conn) else { return false };
                let unopened =
                    frames.clone().find(|frame| !self.cluster.received(now, peer, &mut frame.to_vec()));
                if let Some(frame) = unopened {
                    // Members send only packets encrypted with the cluster key, so this peer is not a member.
                    self.streams.hang_up(conn);
                    if Cluster::may_be_hello(frame) && log_throttle::should_log(&mut self.rejected_joins) {
                        warn!(
                            "gossip: rejected a join from {}, which probably uses a different encryption \
                             key overlay={} so_far={}",
                            peer.ip(),
                            self.name(),
                            self.rejected_joins
                        );
                    }
                }
            }
            _ => return false,
        }
        true
    }
}
