//! Addresses and ports: which socket may bind one, and which socket a packet is for.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use ovid_agent::sorted::SortedSet;
use ovid_stepper::Ports;
use ovid_stepper::net::{Errno, Protocol, SocketId, State};

use super::Network;
use super::packets::Route;
use super::socket::Socket;
use crate::numbers::hash;

impl Network {
    pub(super) fn bind(&mut self, id: SocketId, address: SocketAddr) -> Result<(), Errno> {
        // An accepted socket loses its port when its connection ends.
        if self.sockets[&id].state == State::TimeWait && !self.sockets[&id].is_port_chosen {
            self.detach_time_wait(id);
        }
        let socket = &self.sockets[&id];
        if !address.ip().is_unspecified() && !self.is_local(socket.host, address.ip()) {
            return Err(Errno::ADDRNOTAVAIL);
        } else if (1..self.hosts[&socket.host].first_allowed_port).contains(&address.port()) {
            return Err(Errno::ACCES);
        } else if !socket.is_closed() || self.holds_port(id) || socket.options.is_v6_only && address.is_ipv4()
        {
            return Err(Errno::INVAL);
        }
        let before = std::mem::replace(&mut self.socket(id).local, address);
        let result = if address.port() == 0 { self.choose_port(id, None) } else { self.take_port(id) };
        let socket = self.socket(id);
        if result.is_ok() {
            (socket.is_address_chosen, socket.is_port_chosen) =
                (!address.ip().is_unspecified(), address.port() != 0);
        } else {
            (socket.local, socket.is_address_chosen) = (before, false);
            socket.forget_automatic_address();
        }
        result
    }

    /// Gives a socket an ephemeral port unless it holds one. With the port of a `peer`, the socket could
    /// connect to itself.
    pub(super) fn choose_port(&mut self, id: SocketId, peer: Option<u16>) -> Result<(), Errno> {
        if self.holds_port(id) {
            return Ok(());
        }
        let (host, first) = (self.socket(id).host, self.first_candidate(id, peer.is_some()));
        let is_rival = |other| self.hosts[&host].address.is_none() || self.sockets[&other].host == host;
        let is_free = |port: u16| {
            let is_reserved = Some(port) == peer || self.hosts[&host].forwarded_ports.contains_key(&port);
            !is_reserved && !on_port(&self.bound, port).any(is_rival)
        };
        let candidates = (first..EPHEMERAL_PORTS.end).chain(EPHEMERAL_PORTS.start..first);
        let (tries, port) =
            (1..).zip(candidates).find(|&(_, port)| is_free(port)).ok_or(Errno::ADDRNOTAVAIL)?;
        self.host(host).ports_used += tries;
        if peer.is_none() {
            self.host(host).latest_bound = Some(port);
        }
        self.socket(id).local.set_port(port);
        self.take_port(id)
    }

    /// The port at which the search for a free one begins. See `inet_csk_find_open_port` and
    /// `__inet_hash_connect` in Linux.
    fn first_candidate(&self, id: SocketId, has_peer: bool) -> u16 {
        let host = &self.hosts[&self.sockets[&id].host];
        let (count, random) = (host.ports_used + 1, hash(&(self.seed, host.ports_used)));
        let released = host.latest_bound.filter(|&port| on_port(&self.bound, port).next().is_none());
        let offset = match (self.variation.ports, released) {
            (Ports::Consecutive, _) => count,
            _ if has_peer => count.wrapping_mul(2),
            (Ports::Reused, Some(port)) if random >> 63 == 0 => return port,
            _ => random | 1,
        };
        EPHEMERAL_PORTS.start + u16::try_from(offset % EPHEMERAL_PORTS.len() as u64).expect("they are ports")
    }

    /// At least this many calls of [`Self::choose_port`] succeed.
    pub(super) fn spare_ports(&self, host: u32) -> usize {
        EPHEMERAL_PORTS.len().saturating_sub(self.bound.len() + self.hosts[&host].forwarded_ports.len() + 1)
    }

    /// Whether an address is a closed TCP port of a host's own loopback interface.
    pub(super) fn refuses_at_once(&self, host: u32, address: SocketAddr) -> bool {
        let is_shared = self.hosts[&host].address.is_none();
        let is_near = |other| is_shared || other == host || self.are_mates((host, other));
        let may_accept = |it: &Socket| it.protocol == Protocol::Tcp && is_near(it.host);
        address.ip().is_loopback()
            && self.locate(host, address.ip()).is_none()
            && self.forward(host, address, address).is_none()
            && !self.is_cut((host, host))
            && !on_port(&self.listening, address.port()).any(|id| may_accept(&self.sockets[&id]))
    }

    /// Claims a socket's local address. `listen` does that again, since a listener cannot share it.
    pub(super) fn take_port(&mut self, id: SocketId) -> Result<(), Errno> {
        let socket = &self.sockets[&id];
        let (port, protocol) = (socket.local.port(), socket.protocol);
        let is_forwarded = protocol == Protocol::Tcp
            && self.hosts[&socket.host].forwarded_ports.contains_key(&port)
            && LOCALHOST.iter().any(|&ip| socket.covers(ip));
        if is_forwarded
            || on_port(&self.bound, port)
                .any(|other| other != id && self.conflicts(socket, &self.sockets[&other]))
        {
            return Err(Errno::ADDRINUSE);
        }
        self.bound.insert((port, id));
        if protocol == Protocol::Udp {
            self.listening.insert((port, id));
            self.routes_version += 1;
        }
        Ok(())
    }

    pub(super) fn release_port(&mut self, id: SocketId) {
        let entry = (self.socket(id).local.port(), id);
        self.bound.remove(&entry);
        self.routes_version += u64::from(self.listening.remove(&entry));
    }

    /// Finds the way to an address, and gives the socket a port if it has none.
    pub(super) fn route(&mut self, id: SocketId, mut destination: SocketAddr) -> Result<Route, Errno> {
        let &mut Socket { host, protocol, local, options, .. } = self.socket(id);
        let loopback: IpAddr =
            if destination.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
        if destination.ip().is_unspecified() {
            destination.set_ip(if local.ip().is_unspecified() { loopback } else { local.ip() });
        }
        let (ip, own) = (destination.ip(), self.host(host).address);
        // The packets to a vacant address never leave their host.
        let vacant = || self.address_beside(host, ip).map(|own| (host, Some(own)));
        let (named, facing) = self.locate(host, ip).or_else(vacant).unzip();
        let is_other_family = !local.ip().is_unspecified() && local.is_ipv4() != ip.is_ipv4();
        if named.is_none() && !self.is_local(host, ip)
            || options.is_v6_only && ip.is_ipv4()
            || is_other_family
        {
            return Err(Errno::NETUNREACH);
        }
        self.choose_port(id, Some(destination.port()))?;
        let mut source = self.socket(id).local;
        if source.ip().is_unspecified() {
            source
                .set_ip(facing.flatten().map_or(if ip.is_loopback() { loopback } else { ip }, IpAddr::from));
        }
        let receiver = || {
            let hosts = on_port(&self.listening, destination.port()).map(|other| self.sockets[&other].host);
            let mut others = hosts.filter(|&other| !self.is_private(other, protocol, destination.port()));
            let receives = |other: u32| self.receiver(other, protocol, source, destination).is_some();
            if own.is_some() || receives(host) { None } else { others.find(|&other| receives(other)) }
        };
        let host = named.or_else(receiver).unwrap_or(host);
        Ok(Route { host: self.taker(host, protocol, source, destination), source, destination })
    }

    /// The route of a connection as its listener sees it, if the connection is to a forwarded port or takes
    /// a detour.
    pub(super) fn forward(&self, host: u32, source: SocketAddr, dialled: SocketAddr) -> Option<Route> {
        if let Some((host, address)) = self.detour(host, dialled.ip()) {
            return Some(Route { host, source, destination: (address, dialled.port()).into() });
        }
        let own = &self.hosts[&host];
        let &(host, destination) =
            own.forwarded_ports.get(&dialled.port()).filter(|_| LOCALHOST.contains(&dialled.ip()))?;
        Some(Route { host, source: (own.address?, source.port()).into(), destination })
    }

    /// The socket on a host that gets a new connection or a datagram.
    pub(super) fn receiver(
        &self,
        host: u32,
        protocol: Protocol,
        source: SocketAddr,
        destination: SocketAddr,
    ) -> Option<SocketId> {
        let rank = |id: SocketId| {
            let it = &self.sockets[&id];
            let is_match = (it.host, it.protocol) == (host, protocol) && it.covers(destination.ip());
            (is_match && it.peer.is_none_or(|peer| peer == source))
                .then(|| (it.peer.is_some(), it.local == destination, !it.is_v6))
        };
        let candidates = || on_port(&self.listening, destination.port());
        let best = candidates().filter_map(rank).max()?;
        let group: Vec<_> = candidates().filter(|&id| rank(id) == Some(best)).collect();
        // `SO_REUSEPORT` spreads the senders over its sockets. With `SO_REUSEADDR`, the last one gets all.
        let is_spread = self.sockets[&group[0]].options.reuses_port;
        // Without a secret, they take turns, also if the senders have only even ports.
        let key = match self.variation.listeners {
            0 if self.variation.ports == Ports::Consecutive => source.port(),
            0 => source.port() / 2,
            secret => (hash(&(secret, source, destination)) >> 48) as u16,
        };
        Some(group[if is_spread { usize::from(key) % group.len() } else { group.len() - 1 }])
    }

    /// That of `eth0` or of the loopback interface, unless the length field of IPv4 allows less.
    pub(super) fn path_mtu(&self, ends: (u32, u32), destination: SocketAddr) -> usize {
        match destination {
            _ if !self.has_local_handshake(ends) => 1500,
            SocketAddr::V4(_) => 65_535,
            SocketAddr::V6(_) => 65_536,
        }
    }

    pub(super) fn holds_port(&self, id: SocketId) -> bool {
        self.bound.contains(&(self.sockets[&id].local.port(), id))
    }

    pub(super) fn is_local(&self, host: u32, ip: IpAddr) -> bool {
        // A lab's server may use the address of the machine's own name.
        let is_of_machine =
            || !ip.is_multicast() && ip != Ipv4Addr::BROADCAST && UdpSocket::bind((ip, 0)).is_ok();
        let host = &self.hosts[&host];
        ip.is_loopback() || host.has_address(ip) || host.address.is_none() && is_of_machine()
    }

    fn is_private(&self, host: u32, protocol: Protocol, port: u16) -> bool {
        protocol == Protocol::Tcp && self.hosts[&host].private_ports.contains(&port)
    }

    /// Whether `old` keeps `new` from having the same port; see `SO_REUSEADDR` in `socket(7)`.
    fn conflicts(&self, new: &Socket, old: &Socket) -> bool {
        if new.protocol != old.protocol || !new.covers(old.local.ip()) && !old.covers(new.local.ip()) {
            return false;
        } else if new.host != old.host {
            let is_open = old.state == State::Listen || old.protocol == Protocol::Udp;
            let is_shared = self.hosts[&new.host].address.is_none() || self.are_mates((new.host, old.host));
            return is_shared && is_open && !self.is_private(old.host, old.protocol, old.local.port());
        }
        let reuses_address =
            new.options.reuses_address && old.options.reuses_address && old.state != State::Listen;
        !(reuses_address || new.options.reuses_port && old.options.reuses_port)
    }
}

fn on_port(sockets: &SortedSet<(u16, SocketId)>, port: u16) -> impl Iterator<Item = SocketId> {
    sockets.range((port, SocketId(0))..=(port, SocketId(u64::MAX))).map(|&(_, id)| id)
}

const LOCALHOST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
/// Linux's default range.
const EPHEMERAL_PORTS: Range<u16> = 32768..61000;
