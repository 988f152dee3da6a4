//! Addresses on a container's network that no running host has, after `arp(7)`.
//!
//! Packets to such an address are lost, and a connection fails when the search for its owner ends. That takes
//! longer while the sender still remembers an earlier owner.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ovid_stepper::net::{Errno, SocketId};

use super::{Network, Timer};

impl Network {
    /// Undoes [`Network::forward_port`]. Open connections continue.
    pub fn close_forwarded_port(&mut self, host: u32, port: u16) {
        self.host(host).forwarded_ports.remove(&port);
    }

    /// A host's address on the network to which another address belongs. Each network counts as a /16.
    pub(super) fn address_beside(&self, host: u32, ip: IpAddr) -> Option<Ipv4Addr> {
        let IpAddr::V4(ip) = ip else { return None };
        let mut own = self.hosts[&host].attachments.iter().flatten().map(|it| it.address);
        own.find(|own| own.octets()[..2] == ip.octets()[..2] && !ip.is_loopback())
    }

    pub(super) fn is_vacant(&self, from: u32, ip: IpAddr) -> bool {
        self.address_beside(from, ip).is_some() && self.neighbour(from, ip).is_none()
    }

    /// Directs a socket's SYN to the present owner of its destination. Returns whether there is one.
    pub(super) fn resolve_peer(&mut self, id: SocketId) -> bool {
        let (socket, now) = (&self.sockets[&id], self.now);
        let (host, attempt, ip) = (socket.host, socket.attempt, socket.peer.expect("it is dialling").ip());
        if self.address_beside(host, ip).is_none() {
            // The host may have left the network since it began to dial a vacant address.
            return socket.peer_host != host
                || self.hosts[&host].attachments.is_none()
                || self.is_local(host, ip);
        }
        if let Some(owner) = self.neighbour(host, ip) {
            self.socket(id).peer_host = owner;
            self.host(host).neighbours.insert(ip, now + REACHABLE_TIME);
            return true;
        }
        let search_begins = match self.host(host).neighbours.get(&ip) {
            Some(&trusted_until) => trusted_until.max(now) + DELAY_FIRST_PROBE,
            None => now,
        };
        self.schedule(search_begins + PROBE_TIME, Timer::NoNeighbour(id, attempt, (host, ip)));
        false
    }

    pub(super) fn end_search(&mut self, id: SocketId, attempt: u32, (host, ip): (u32, IpAddr)) {
        // The address may have had an owner since this search began.
        let trusted_until = self.hosts[&host].neighbours.get(&ip);
        let is_due = trusted_until.is_none_or(|&until| until + DELAY_FIRST_PROBE + PROBE_TIME <= self.now);
        if is_due && self.is_vacant(host, ip) {
            self.host(host).neighbours.remove(&ip);
            if self.is_dialling(id, attempt) {
                self.fail(id, HOST_UNREACHABLE);
            }
        }
    }

    /// A container gives up its addresses when it stops. Any other host keeps its own.
    fn neighbour(&self, from: u32, ip: IpAddr) -> Option<u32> {
        let (id, _) = self.locate(from, ip)?;
        (self.hosts[&id].is_running || self.hosts[&id].attachments.is_none()).then_some(id)
    }
}

const HOST_UNREACHABLE: Errno = Errno(113);
/// The defaults of `base_reachable_time` and `delay_first_probe_time`, and the time for three probes.
const REACHABLE_TIME: Duration = Duration::from_secs(30);
const DELAY_FIRST_PROBE: Duration = Duration::from_secs(5);
const PROBE_TIME: Duration = Duration::from_millis(3072);
