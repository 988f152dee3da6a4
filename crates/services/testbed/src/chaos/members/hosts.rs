//! The emulated hosts of a chaos run. Each host runs one member of the cluster under test.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use crate::chaos::check_port_range;
use crate::chaos::network::Network;

/// The current address of each host. A host can move to another address in a numbered pool.
#[derive(Debug)]
pub struct Hosts {
    base_port: u16,
    /// Whether each host has its own network namespace.
    pub has_namespaces: bool,
    hosts: Vec<Host>,
}

#[derive(Debug)]
struct Host {
    /// The number of the host's current address.
    address: AtomicUsize,
    /// How many times the host's member has started.
    life: AtomicU32,
}

/// The number of ports per member: one each for peers, HTTP and DNS.
const PORTS: usize = 3;
/// The number of spare addresses. It is kept small so that a released address is soon reused by another host.
pub(crate) const FREE: usize = 5;

impl Hosts {
    pub fn new(members: usize, base_port: u16, has_namespaces: bool) -> Self {
        let hosts = (0..members).map(|number| Host { address: number.into(), life: 0.into() }).collect();
        Self { base_port, has_namespaces, hosts }
    }

    pub fn count(&self) -> usize {
        self.hosts.len()
    }

    /// How many times a member has started.
    pub fn life(&self, member: usize) -> u32 {
        self.hosts[member].life.load(Ordering::SeqCst)
    }

    /// The address at which other members reach a member.
    pub fn address(&self, member: usize) -> SocketAddr {
        let number = self.hosts[member].address.load(Ordering::SeqCst);
        let ip = if self.has_namespaces { Network::host(number) } else { Ipv4Addr::LOCALHOST.into() };
        SocketAddr::new(ip, self.port(number, 0))
    }

    /// The address of a member's HTTP port, as seen by programs on the same host.
    pub fn http(&self, member: usize) -> SocketAddr {
        self.local(self.hosts[member].address.load(Ordering::SeqCst), 1)
    }

    /// An address at which nothing listens on any host.
    pub fn closed(&self) -> SocketAddr {
        self.local(self.count() + FREE, 0)
    }

    /// Moves the calling thread into the network namespace of a member's host, if there is one.
    pub fn enter(&self, member: usize) -> anyhow::Result<()> {
        if self.has_namespaces { Network::enter_host(member) } else { Ok(()) }
    }

    /// Assigns address `number` to a host, and returns the number of its previous address.
    pub(crate) fn set_address(&self, member: usize, number: usize) -> usize {
        self.hosts[member].address.swap(number, Ordering::SeqCst)
    }

    /// Records a start of a member, and returns the new start count.
    pub(crate) fn begin_life(&self, member: usize) -> u32 {
        self.hosts[member].life.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn local(&self, number: usize, port: usize) -> SocketAddr {
        SocketAddr::new(Ipv4Addr::LOCALHOST.into(), self.port(number, port))
    }

    fn port(&self, number: usize, port: usize) -> u16 {
        // With namespaces, all members use the same ports.
        let is_of_member = number < self.count() + FREE;
        let number = if self.has_namespaces && is_of_member { 0 } else { number };
        self.base_port + u16::try_from(number * PORTS + port).expect("there are few members")
    }
}

/// Fails if the members' ports would exceed the valid range.
pub fn check_ports(members: usize, base_port: u16) -> anyhow::Result<()> {
    check_port_range(base_port, (members + FREE + 1) * PORTS)
}
