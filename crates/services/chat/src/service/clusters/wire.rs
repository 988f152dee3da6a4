//! Builds and parses the `Route`s used between clusters and for discovery.
//!
//! A `Route` is the protobuf envelope for every request and response of the chat's protocol.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;

use super::{ClusterSettings, SharedSecret};
use crate::proto::network_discovery_packet::{Mode, Sender};
use crate::proto::route::{Path, Payload};
use crate::proto::{
    Header, MessagesRequest, NetworkDiscoveryPacket, Route, header, messages_request, put_frame,
};

/// A discovery packet from this cluster that advertises `server`. Returns `None` if there is no secret or
/// `server` is not `host:port`.
pub(in crate::service) fn packet(
    settings: &ClusterSettings,
    secret: Option<&SharedSecret>,
    mode: Mode,
    server: &str,
) -> Option<NetworkDiscoveryPacket> {
    let secret = secret?;
    let (host, port) = server.rsplit_once(':')?;
    Some(NetworkDiscoveryPacket {
        mode: mode.into(),
        sender: Sender::ExternalServerNode.into(),
        group_tag: Some(settings.group_tag.clone()),
        node_id: None,
        node_address: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
        node_port: port.parse::<u16>().ok()?.into(),
        secret: secret.reveal().to_owned(),
        least_loaded: None,
    })
}

/// The address of the server that a packet advertises. If the packet has a host name or a wildcard address
/// such as `0.0.0.0`, the source address `from` is used instead.
pub(in crate::service) fn server_of(packet: &NetworkDiscoveryPacket, from: IpAddr) -> Option<SocketAddr> {
    let port = u16::try_from(packet.node_port).ok().filter(|port| *port != 0)?;
    let named = packet.node_address.parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
    let ip = named.unwrap_or(from).to_canonical();
    (!ip.is_multicast()).then_some(SocketAddr::new(ip, port))
}

pub(in crate::service) fn route(id: i64, path: Path, payload: Option<Payload>) -> Route {
    let header = Some(Header { r#type: Some(header::Type::InterCluster.into()) });
    Route { id, path: path.into(), header, payload, ..Route::default() }
}

/// A request that subscribes to a user's messages.
pub(super) fn subscription(id: i64, user: &str) -> Route {
    let request = MessagesRequest { r#type: messages_request::Type::User.into(), id: user.to_owned() };
    route(id, Path::MessagesRequest, Some(Payload::MessagesRequest(request)))
}

/// Encodes a Route as a length-prefixed frame.
pub(in crate::service) fn frame(route: &Route) -> Bytes {
    let mut bytes = Vec::new();
    put_frame(route, &mut bytes);
    bytes.into()
}
