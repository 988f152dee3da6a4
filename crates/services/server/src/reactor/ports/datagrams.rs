//! One UDP port.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket as StdUdpSocket};

use log::warn;
use mio::net::UdpSocket;
use mio::{Interest, Registry, Token};
use ovid_agent::log_throttle;
use socket2::{Domain, InterfaceIndexOrAddress, Protocol, Socket, Type};

/// The maximum number of datagrams received per port in one iteration of the event loop.
pub(in crate::reactor) const DATAGRAMS_PER_TURN: usize = 256;

#[derive(Debug)]
pub(super) struct Datagrams {
    socket: UdpSocket,
    /// Whether more datagrams may be pending.
    ready: bool,
    /// How many datagrams could not be sent or received.
    failures: u64,
}

/// The multicast group that a port joins. See [`Carries::Multicast`](ovid_agent::Carries::Multicast).
#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub(super) address: IpAddr,
    pub(super) interface: u32,
    pub(super) ttl: u8,
}

impl Datagrams {
    /// Opens a port and joins the multicast group, if any.
    pub(super) fn open(
        at: SocketAddr,
        group: Option<Group>,
        token: Token,
        registry: &Registry,
    ) -> io::Result<Self> {
        let mut socket = match group {
            Some(group) => UdpSocket::from_std(group.join(at)?),
            None => UdpSocket::bind(at)?,
        };
        registry.register(&mut socket, token, Interest::READABLE)?;
        Ok(Self { socket, ready: false, failures: 0 })
    }

    pub(super) fn address(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Notes that the socket is readable.
    pub(super) fn mark_ready(&mut self) {
        self.ready = true;
    }

    /// Whether there may be more to read.
    pub(super) fn is_ready(&self) -> bool {
        self.ready
    }

    /// Reads the next datagram into `buffer`. Returns its length and its sender.
    pub(super) fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        // Keep reading after an error: this socket reports one error for each datagram that it has sent to a
        // closed port.
        for _ in 0..DATAGRAMS_PER_TURN {
            match self.socket.recv_from(buffer) {
                Ok(received) => return Some(received),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.ready = false;
                    return None;
                }
                Err(error) => self.log_failure("receive", &error),
            }
        }
        None
    }

    /// Sends a datagram, or drops it if it cannot be sent immediately.
    pub(super) fn send(&mut self, to: SocketAddr, bytes: &[u8]) {
        if let Err(error) = self.socket.send_to(bytes, to) {
            self.log_failure("send", &error);
        }
    }

    fn log_failure(&mut self, what: &str, error: &io::Error) {
        if log_throttle::should_log(&mut self.failures) {
            let so_far = self.failures;
            warn!("reactor: cannot {what} a datagram why=\"{error}\" so_far={so_far}");
        }
    }
}

impl Group {
    /// Creates a socket bound to `at` that is a member of the group.
    fn join(self, mut at: SocketAddr) -> io::Result<StdUdpSocket> {
        let Self { address, interface, .. } = self;
        self.check(at)?;
        if let SocketAddr::V6(at) = &mut at
            && at.scope_id() == 0
        {
            at.set_scope_id(interface);
        }
        let socket = Socket::new(Domain::for_address(at), Type::DGRAM, Some(Protocol::UDP))?;
        socket.set_nonblocking(true)?;
        // Share the port, so that every program bound to it receives the group's datagrams.
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        if at.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        socket.bind(&at.into())?;
        self.set_options(&socket).map_err(|error| {
            let why =
                format!("cannot join the group {address} on the network interface {interface}: {error}");
            io::Error::new(error.kind(), why)
        })?;
        Ok(socket.into())
    }

    /// Fails if a socket bound to `at` could never receive the group's datagrams.
    fn check(self, at: SocketAddr) -> io::Result<()> {
        let group = self.address;
        let why = if !group.is_multicast() {
            format!("{group} is not a multicast address")
        } else if group.is_ipv4() != at.is_ipv4() {
            format!("the group {group} and the address {at} use different IP versions")
        } else if !at.ip().is_unspecified() && at.ip() != group {
            let all = if at.is_ipv4() { "0.0.0.0" } else { "[::]" };
            format!(
                "a port for the group {group} has to listen at {all} or at the group's address, not at {at}"
            )
        } else {
            return Ok(());
        };
        Err(io::Error::new(ErrorKind::InvalidInput, why))
    }

    fn set_options(self, socket: &Socket) -> io::Result<()> {
        let Self { address, interface, ttl } = self;
        match address {
            IpAddr::V4(group) => {
                socket.join_multicast_v4_n(&group, &InterfaceIndexOrAddress::Index(interface))?;
                let any = Ipv4Addr::UNSPECIFIED;
                rustix::net::sockopt::set_ip_multicast_if_with_ifindex(socket, &any, &any, interface)?;
                socket.set_multicast_ttl_v4(ttl.into())?;
                socket.set_multicast_loop_v4(true)?;
                // Without this, Linux delivers the datagrams of all groups that other programs have joined.
                #[cfg(target_os = "linux")]
                socket.set_multicast_all_v4(false)?;
            }
            IpAddr::V6(group) => {
                socket.join_multicast_v6(&group, interface)?;
                socket.set_multicast_if_v6(interface)?;
                socket.set_multicast_hops_v6(ttl.into())?;
                socket.set_multicast_loop_v6(true)?;
                #[cfg(target_os = "linux")]
                socket.set_multicast_all_v6(false)?;
            }
        }
        Ok(())
    }
}
