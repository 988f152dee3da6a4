//! Helpers for daemons. A daemon runs a single agent in a box of its own.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use if_addrs::Interface;
use log::warn;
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

/// The address at which other hosts reach a daemon that listens on `bind`. If `bind` is a wildcard address,
/// the result is the first available address in this list:
/// 1. the source address of the route to one of `contacts`;
/// 2. the source address of the default route;
/// 3. the address of a network interface that is up;
/// 4. the loopback address.
///
/// Logs a warning if the result is a guess, or is of no use to other hosts.
pub fn own_ip(bind: IpAddr, contacts: impl IntoIterator<Item = IpAddr>) -> IpAddr {
    if !bind.is_unspecified() {
        return bind;
    }
    let routed = contacts.into_iter().find_map(|contact| source_ip(bind, contact));
    if let Some(ip) = routed.or_else(|| default_source_ip(bind)) {
        return ip;
    }
    let usable = |interface: &Interface| {
        let ip = interface.ip();
        // A link-local IPv6 address cannot be advertised, because each host would have to add its own zone id
        // (interface name) to it.
        let is_scoped = ip.is_ipv6() && interface.is_link_local();
        interface.is_oper_up() && !ip.is_loopback() && ip.is_ipv4() == bind.is_ipv4() && !is_scoped
    };
    let mut interfaces: Vec<Interface> = interfaces().filter(usable).collect();
    interfaces.sort_by_key(|interface| (interface.is_link_local(), interface.is_p2p(), interface.index));
    let Some(first) = interfaces.first() else {
        warn!(
            "this host has no network address, so it advertises 127.0.0.1, which other hosts cannot reach; \
             start it after the network is up, or set --advertise"
        );
        return Ipv4Addr::LOCALHOST.into();
    };
    if interfaces.len() > 1 {
        let all: Vec<String> = interfaces.iter().map(|it| format!("{} on {}", it.ip(), it.name)).collect();
        warn!(
            "this host has no default route and several addresses ({}), and advertises the first; choose \
             another with --advertise",
            all.join(", ")
        );
    }
    first.ip()
}

/// The index of the network interface on which a daemon that advertises `ip` should multicast. Returns 0,
/// which selects the default route, if `ip` is a loopback address, is the default route's source address, or
/// belongs to no interface.
pub fn multicast_interface(ip: IpAddr) -> u32 {
    let any = if ip.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    if ip.is_loopback() || default_source_ip(any) == Some(ip) {
        return 0;
    }
    interfaces().find(|interface| interface.ip() == ip).and_then(|interface| interface.index).unwrap_or(0)
}

fn interfaces() -> impl Iterator<Item = Interface> {
    let interfaces = if_addrs::get_if_addrs();
    interfaces.inspect_err(|error| warn!("cannot list the network interfaces: {error}")).into_iter().flatten()
}

fn default_source_ip(bind: IpAddr) -> Option<IpAddr> {
    // These addresses are reserved for documentation (RFC 5737, RFC 3849), so only a default route matches
    // them.
    let target = if bind.is_ipv4() { "192.0.2.1" } else { "2001:db8::1" };
    source_ip(bind, target.parse().expect("an address"))
}

/// The source address of the route to `target`. Returns `None` if there is no route or the route uses
/// loopback.
fn source_ip(bind: IpAddr, target: IpAddr) -> Option<IpAddr> {
    // Connecting a UDP socket selects a source address without sending a packet.
    let socket = UdpSocket::bind((bind, 0)).ok()?;
    socket.connect((target, 9)).ok()?;
    let ip = socket.local_addr().ok()?.ip().to_canonical();
    (!ip.is_unspecified() && !ip.is_loopback()).then_some(ip)
}
