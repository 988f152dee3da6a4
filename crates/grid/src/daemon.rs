//! Helpers for daemons. A daemon runs a single agent in a box of its own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use ovid_agent::grid::BoxAddress;

/// The offset from the agent's port to the box's port, large enough to avoid the ports of other daemons on
/// the same machine.
const BOX_PORT_OFFSET: u16 = 10_000;

/// The address of the box whose agent listens at `at`. No other box ever connects to this box. It still binds
/// its port, which prevents a second process from using the same data folder.
pub fn box_address(at: SocketAddr) -> BoxAddress {
    let port = at.port().checked_add(BOX_PORT_OFFSET).unwrap_or_else(|| at.port() - BOX_PORT_OFFSET);
    let ip = match at.ip() {
        // A host with several addresses can run one daemon on each, so give each daemon's box its own
        // loopback address.
        IpAddr::V4(ip) if !ip.is_unspecified() => {
            let [_, high, middle, low] = ip.octets();
            Ipv4Addr::new(127, high, middle, low)
        }
        _ => Ipv4Addr::LOCALHOST,
    };
    BoxAddress::new((ip, port).into())
}

/// The source address of the packets that a socket bound to `bind` sends to other hosts.
pub fn own_ip(bind: IpAddr) -> IpAddr {
    if !bind.is_unspecified() {
        return bind;
    }
    // Connecting a UDP socket selects a source address without sending a packet. The target addresses are
    // reserved for documentation (RFC 5737, RFC 3849).
    let target = if bind.is_ipv4() { "192.0.2.1:9" } else { "[2001:db8::1]:9" };
    let socket = UdpSocket::bind((bind, 0)).and_then(|socket| socket.connect(target).map(|()| socket));
    let ip = socket.and_then(|socket| socket.local_addr()).map(|address| address.ip());
    ip.ok().filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}
