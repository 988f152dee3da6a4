//! What programs have in common that run one agent on a box of its own.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use ovid_agent::grid::BoxAddress;

/// The port number of the box, far from those of daemons that share a host.
const BOX_PORT_DISTANCE: u16 = 10_000;

/// The address of the box whose agent listens at `at`. No other box ever connects to it. The port keeps two programs from using the same data.
pub fn box_address(at: SocketAddr) -> BoxAddress {
    let port = at.port().checked_add(BOX_PORT_DISTANCE).unwrap_or_else(|| at.port() - BOX_PORT_DISTANCE);
    let ip = match at.ip() {
        // A host with several addresses can have a daemon on each.
        IpAddr::V4(ip) if !ip.is_unspecified() => {
            let [_, high, middle, low] = ip.octets();
            Ipv4Addr::new(127, high, middle, low)
        }
        _ => Ipv4Addr::LOCALHOST,
    };
    BoxAddress::new((ip, port).into())
}

/// The address from which packets to other hosts leave.
pub fn own_ip(bind: IpAddr) -> IpAddr {
    if !bind.is_unspecified() {
        return bind;
    }
    // Connecting a socket for datagrams sends nothing. The addresses are for documentation (RFC 5737, RFC 3849).
    let target = if bind.is_ipv4() { "192.0.2.1:9" } else { "[2001:db8::1]:9" };
    let socket = UdpSocket::bind((bind, 0)).and_then(|socket| socket.connect(target).map(|()| socket));
    let ip = socket.and_then(|socket| socket.local_addr()).map(|address| address.ip());
    ip.ok().filter(|ip| !ip.is_unspecified()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}
