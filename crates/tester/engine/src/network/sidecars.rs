//! Hosts with one network namespace, such as a container and its sidecars.
//!
//! Each keeps its own sockets, and the caller gives them the same addresses. A packet for a port that only a
//! *mate* of its receiver has opened goes to that mate. No fault hits the link between two mates.

use std::net::SocketAddr;

use ovid_stepper::net::Protocol;

use super::Network;

impl Network {
    /// `owner` must not be a sidecar itself.
    pub fn add_sidecar(&mut self, host: u32, owner: u32) {
        self.sidecars.insert(host, owner);
        self.routes_version += 1;
    }

    pub(super) fn are_mates(&self, (one, other): (u32, u32)) -> bool {
        let owner = |host| self.sidecars.get(&host).copied().unwrap_or(host);
        one != other && owner(one) == owner(other)
    }

    /// The host that takes a packet which arrives at `host`.
    pub(super) fn taker(&self, host: u32, protocol: Protocol, from: SocketAddr, to: SocketAddr) -> u32 {
        let takes = |&other: &u32| self.receiver(other, protocol, from, to).is_some();
        if self.sidecars.is_empty() || takes(&host) {
            return host;
        }
        self.hosts.keys().copied().filter(|&other| self.are_mates((host, other))).find(takes).unwrap_or(host)
    }
}
