//! The hosts of a run, and where their members are reached.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use crate::chaos::check_port_range;
use crate::chaos::network::Network;

/// Where the hosts are. Their addresses have numbers, and change.
#[derive(Debug)]
pub struct Hosts {
    base_port: u16,
    /// Whether each host has its own network.
    pub has_namespaces: bool,
    hosts: Vec<Host>,
}

#[derive(Debug)]
struct Host {
    /// The number of its address.
    address: AtomicUsize,
    /// How often its member has started.
    life: AtomicU32,
}

/// The ports of a member: for members, HTTP and DNS.
const PORTS: usize = 3;
/// So many addresses are free. A host that moves soon has the former address of another one.
pub const FREE: usize = 5;

impl Hosts {
    pub fn new(members: usize, base_port: u16, has_namespaces: bool) -> Self {
        let hosts = (0..members).map(|number| Host { address: number.into(), life: 0.into() }).collect();
        Self { base_port, has_namespaces, hosts }
    }

    pub fn count(&self) -> usize {
        self.hosts.len()
    }

    /// How often the member on a host has started.
    pub fn life(&self, member: usize) -> u32 {
        self.hosts[member].life.load(Ordering::SeqCst)
    }

    /// Where other members reach a member.
    pub fn address(&self, member: usize) -> SocketAddr {
        let number = self.hosts[member].address.load(Ordering::SeqCst);
        let ip = if self.has_namespaces { Network::host(number) } else { Ipv4Addr::LOCALHOST.into() };
        SocketAddr::new(ip, self.port(number, 0))
    }

    /// Where programs on the host reach the member.
    pub fn http(&self, member: usize) -> SocketAddr {
        self.local(self.hosts[member].address.load(Ordering::SeqCst), 1)
    }

    /// An address on each host at which nobody listens.
    pub fn closed(&self) -> SocketAddr {
        self.local(self.count() + FREE, 0)
    }

    /// Makes the calling thread one of a program on this host.
    pub fn enter(&self, member: usize) -> anyhow::Result<()> {
        if self.has_namespaces { Network::enter_host(member) } else { Ok(()) }
    }

    /// Gives a host the address with this number. Returns the number of its former one.
    pub fn set_address(&self, member: usize, number: usize) -> usize {
        self.hosts[member].address.swap(number, Ordering::SeqCst)
    }

    /// Counts a start of the member on a host. Returns how many there were.
    pub fn begin_life(&self, member: usize) -> u32 {
        self.hosts[member].life.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn local(&self, number: usize, port: usize) -> SocketAddr {
        SocketAddr::new(Ipv4Addr::LOCALHOST.into(), self.port(number, port))
    }

    fn port(&self, number: usize, port: usize) -> u16 {
        // With namespaces all members have the same ports.
        let is_of_member = number < self.count() + FREE;
        let number = if self.has_namespaces && is_of_member { 0 } else { number };
        self.base_port + u16::try_from(number * PORTS + port).expect("there are few members")
    }
}

/// Fails if the members need ports above the highest one.
pub fn check_ports(members: usize, base_port: u16) -> anyhow::Result<()> {
    check_port_range(base_port, (members + FREE + 1) * PORTS)
}
