//! The addresses of a world's machines, and the ports that agents and clients have opened on them.
//!
//! Servers with the same IP address share a machine. For example, the servers of a lab all listen on
//! loopback. Each machine has its own loopback addresses.

use std::net::{IpAddr, SocketAddr};

use ovid_agent::Carries;
use ovid_server::server::ListenerId;

use super::ClientSocket;
use super::ends::Purpose;
use super::network::FIRST_EPHEMERAL_PORT;

/// The program that has opened a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    /// An agent of one incarnation of a server.
    Agent {
        server: u16,
        incarnation: u32,
        listener: ListenerId,
    },
    Client(ClientSocket),
}

/// What a port accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Accepts {
    Connections {
        /// Whether the connections would use TLS.
        tls: bool,
    },
    Http,
    /// Datagrams, including those sent to the multicast `group`.
    Datagrams {
        group: Option<IpAddr>,
        ttl: u8,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Port {
    /// The number of the machine on which the port is open. A server's machine has the server's number.
    pub(super) machine: u16,
    pub(super) at: SocketAddr,
    pub(super) accepts: Accepts,
    pub(super) owner: Owner,
}

/// All machines and open ports.
#[derive(Debug, Default)]
pub(super) struct Ports {
    /// Each machine's address, by machine number. The servers' machines come first.
    machines: Vec<IpAddr>,
    /// The addresses at which the servers listen for other servers.
    links: Vec<SocketAddr>,
    open: Vec<Port>,
}

impl Accepts {
    pub(super) fn of(carries: Carries) -> Self {
        match carries {
            Carries::Frames { tls, .. } => Self::Connections { tls },
            Carries::Stream(stream) | Carries::Shared { stream, .. } => Self::Connections { tls: stream.tls },
            Carries::Datagrams => Self::Datagrams { group: None, ttl: 1 },
            Carries::Multicast { group, ttl, .. } => Self::Datagrams { group: Some(group), ttl },
        }
    }

    fn is_for_datagrams(self) -> bool {
        matches!(self, Self::Datagrams { .. })
    }

    fn group(self) -> Option<IpAddr> {
        if let Self::Datagrams { group, .. } = self { group } else { None }
    }
}

impl Ports {
    /// Creates the table from the servers' link addresses, ordered by server number.
    pub(super) fn new(links: Vec<SocketAddr>) -> Self {
        Self { machines: links.iter().map(SocketAddr::ip).collect(), links, open: Vec::new() }
    }

    /// Adds a machine without a server.
    pub(super) fn add_machine(&mut self, ip: IpAddr) -> u16 {
        self.machines.push(ip);
        u16::try_from(self.machines.len() - 1).expect("the machine count fits in u16")
    }

    pub(super) fn ip(&self, machine: u16) -> IpAddr {
        self.machines[usize::from(machine)]
    }

    /// Opens a port and returns its address, or the reason why it cannot be opened.
    pub(super) fn open(
        &mut self,
        machine: u16,
        mut at: SocketAddr,
        accepts: Accepts,
        owner: Owner,
    ) -> Result<SocketAddr, String> {
        let ip = at.ip();
        let is_own = ip.is_loopback() || ip.is_unspecified() || ip == self.ip(machine);
        if !is_own && accepts.group() != Some(ip) {
            return Err(format!("{ip} is not this machine's address, which is {}", self.ip(machine)));
        }
        if at.port() == 0 {
            let free = (FIRST_EPHEMERAL_PORT..=u16::MAX).find(|number| {
                at.set_port(*number);
                !self.is_taken(machine, at, accepts)
            });
            free.ok_or("no port is free")?;
        } else if self.is_taken(machine, at, accepts) {
            return Err("the address is in use".to_owned());
        }
        self.open.push(Port { machine, at, accepts, owner });
        Ok(at)
    }

    /// Whether binding this address would conflict with an open port. Multicast ports may share an address.
    fn is_taken(&self, machine: u16, at: SocketAddr, accepts: Accepts) -> bool {
        let overlaps = |other: SocketAddr| {
            let (one, other_ip) = (at.ip(), other.ip());
            at.port() == other.port()
                && (one == other_ip || one.is_unspecified() || other_ip.is_unspecified())
        };
        let is_link = |(server, link): (&IpAddr, &SocketAddr)| *server == self.ip(machine) && overlaps(*link);
        let takes = |port: &Port| {
            let share = port.accepts.group().is_some() && accepts.group().is_some();
            self.ip(port.machine) == self.ip(machine)
                && port.accepts.is_for_datagrams() == accepts.is_for_datagrams()
                && overlaps(port.at)
                && !share
        };
        (!accepts.is_for_datagrams() && self.machines.iter().zip(&self.links).any(is_link))
            || self.open.iter().any(takes)
    }

    pub(super) fn port(&self, owner: Owner) -> Option<&Port> {
        self.open.iter().find(|port| port.owner == owner)
    }

    pub(super) fn close(&mut self, owner: Owner) {
        self.open.retain(|port| port.owner != owner);
    }

    /// Closes the ports of a server's agents.
    pub(super) fn close_all(&mut self, id: u16) {
        self.open.retain(|port| !matches!(port.owner, Owner::Agent { server, .. } if server == id));
    }

    /// The machine that a program on `from` reaches at `ip`.
    pub(super) fn machine_at(&self, from: u16, ip: IpAddr) -> Option<u16> {
        if ip.is_loopback() || ip.is_unspecified() || ip == self.ip(from) {
            return Some(from);
        }
        self.machines.iter().zip(0..).find(|(machine, _)| **machine == ip).map(|(_, number)| number)
    }

    /// The source address of traffic from the machine `from` to `to`.
    pub(super) fn source_ip(&self, from: u16, to: IpAddr) -> IpAddr {
        if to.is_loopback() { to } else { self.ip(from) }
    }

    /// Finds the server that would accept a connection from the machine `from` to the address `to`. Also
    /// returns the purpose of such a connection.
    pub(super) fn acceptor(&self, from: u16, to: SocketAddr) -> Option<(u16, Purpose)> {
        let port =
            self.open.iter().find(|port| !port.accepts.is_for_datagrams() && self.reaches(from, to, port));
        if let Some(Port { owner: Owner::Agent { server, listener, .. }, accepts, .. }) = port {
            let is_http = *accepts == Accepts::Http;
            let purpose = if is_http { Purpose::Http(*listener) } else { Purpose::Agent(Some(*listener)) };
            return Some((*server, purpose));
        }
        let link = self.links.iter().zip(0..).find(|(link, _)| **link == to)?;
        Some((link.1, Purpose::Server(ovid_server::server::PortKind::Links)))
    }

    /// The ports that receive a datagram sent from the machine `from` to `to`: one port, or all members of a
    /// multicast group.
    pub(super) fn receivers(&self, from: u16, to: SocketAddr, ttl: u8) -> Vec<Port> {
        let mut datagrams = self.open.iter().filter(|port| port.accepts.is_for_datagrams());
        if to.ip().is_multicast() {
            let is_near = |port: &&Port| ttl > 0 || self.ip(port.machine) == self.ip(from);
            let joined =
                datagrams.filter(|port| port.accepts.group() == Some(to.ip()) && port.at.port() == to.port());
            return joined.filter(is_near).copied().collect();
        }
        // If several ports share an address, the last one opened receives its unicast datagrams.
        datagrams.rfind(|port| self.reaches(from, to, port)).copied().into_iter().collect()
    }

    /// Whether traffic from the machine `from` to `to` reaches `port`.
    fn reaches(&self, from: u16, to: SocketAddr, port: &Port) -> bool {
        let (there, own) = (self.ip(port.machine), self.ip(from));
        let target = if to.ip().is_unspecified() { own } else { to.ip() };
        let is_there = if target.is_loopback() { there == own } else { there == target };
        let bound = port.at.ip();
        is_there
            && port.at.port() == to.port()
            && (bound.is_unspecified() || bound == to.ip() || bound == target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TCP: Accepts = Accepts::Connections { tls: false };

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    /// Two servers on separate machines, followed by two that share one.
    fn ports() -> Ports {
        Ports::new(["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1", "10.0.0.3:2"].map(address).to_vec())
    }

    fn owner(server: u16, listener: usize) -> Owner {
        Owner::Agent { server, incarnation: 1, listener: ListenerId(listener) }
    }

    #[test]
    fn every_machine_has_its_own_loopback_addresses() {
        let mut ports = ports();
        for server in 0..3 {
            let opened = ports.open(server, address("127.0.0.1:80"), TCP, owner(server, 1));
            assert_eq!(opened, Ok(address("127.0.0.1:80")));
        }
        assert!(ports.open(3, address("127.0.0.1:80"), TCP, owner(3, 1)).is_err(), "they share a machine");
        let reached = |from, to| ports.acceptor(from, address(to)).map(|(server, _)| server);
        assert_eq!(
            [0, 1, 2, 3].map(|from| reached(from, "127.0.0.1:80")),
            [Some(0), Some(1), Some(2), Some(2)]
        );
        assert_eq!(reached(0, "10.0.0.2:80"), None, "it listens on loopback only");
        assert_eq!(reached(0, "10.0.0.2:1"), Some(1), "the port for links");
    }

    #[test]
    fn an_address_that_is_in_use_or_foreign_is_refused() {
        let mut ports = ports();
        ports.open(0, address("0.0.0.0:80"), TCP, owner(0, 1)).expect("free");
        let mut tries =
            |at, accepts| ports.open(0, address(at), accepts, owner(0, 2)).map_err(|why| why.len());
        for taken in ["127.0.0.1:80", "10.0.0.1:80", "0.0.0.0:80", "10.0.0.1:1", "10.0.0.2:80"] {
            assert!(tries(taken, TCP).is_err(), "{taken}");
        }
        assert!(
            tries("10.0.0.1:80", Accepts::of(Carries::Datagrams)).is_ok(),
            "TCP and UDP ports are separate"
        );
        let chosen = [0, 1].map(|_| tries("10.0.0.1:0", TCP).expect("some port is free"));
        assert!(chosen[0] != chosen[1] && chosen[0].port() != 0);
        ports.close_all(0);
        assert!(ports.open(0, address("127.0.0.1:80"), TCP, owner(0, 3)).is_ok());
    }

    #[test]
    fn members_of_a_group_share_a_port_and_all_get_its_datagrams() {
        let mut ports = ports();
        let group = "239.1.1.1".parse().expect("a group");
        let joined = Accepts::of(Carries::Multicast { group, interface: 0, ttl: 1 });
        for (server, listener) in [(0, 1), (2, 1), (3, 1)] {
            ports.open(server, address("0.0.0.0:5353"), joined, owner(server, listener)).expect("shared");
        }
        assert!(
            ports.open(0, address("0.0.0.0:5353"), Accepts::of(Carries::Datagrams), owner(0, 2)).is_err()
        );
        let receivers = |from, to, ttl| {
            let found = ports.receivers(from, address(to), ttl);
            found.iter().map(|port| port.machine).collect::<Vec<_>>()
        };
        assert_eq!(receivers(1, "239.1.1.1:5353", 1), [0, 2, 3]);
        assert_eq!(receivers(2, "239.1.1.1:5353", 0), [2, 3]);
        assert_eq!(receivers(1, "239.1.1.2:5353", 1), [0; 0]);
        assert_eq!(receivers(0, "10.0.0.3:5353", 1), [3]);
    }
}
