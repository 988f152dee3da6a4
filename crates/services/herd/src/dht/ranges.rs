//! Address ranges. An ISP assigns a range to each customer, so many nodes in one range may have the same
//! owner.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ovid_agent::sorted::SortedMap;

/// A /24 (IPv4) or /48 (IPv6) prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Range {
    V4([u8; 3]),
    V6([u8; 6]),
}

/// How widely an address is reachable. The variants are ordered from narrowest to widest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// Only from the same machine.
    Machine,
    /// Only from the same site.
    Site,
    Internet,
}

/// The number of routing table contacts in each range.
#[derive(Debug, Default)]
pub(super) struct RangeCounts(SortedMap<Range, usize>);

impl Range {
    /// The range of a public address. Private addresses have none, because an attacker cannot buy addresses
    /// on the local network.
    pub(super) fn of(address: SocketAddr) -> Option<Self> {
        if scope(address) < Some(Scope::Internet) {
            return None;
        }
        Some(match address.ip().to_canonical() {
            IpAddr::V4(ip) => {
                let [a, b, c, _] = ip.octets();
                Self::V4([a, b, c])
            }
            IpAddr::V6(ip) => {
                let octets = ip.octets();
                Self::V6(*octets.first_chunk().expect("16 bytes"))
            }
        })
    }
}

/// The scope of an address, or `None` if the address is not valid for a node.
pub(super) fn scope(address: SocketAddr) -> Option<Scope> {
    let scope = match address.ip().to_canonical() {
        IpAddr::V4(ip) => scope_v4(ip)?,
        IpAddr::V6(ip) => scope_v6(ip)?,
    };
    (address.port() != 0).then_some(scope)
}

fn scope_v4(ip: Ipv4Addr) -> Option<Scope> {
    if ip.octets()[0] == 0 || ip.is_broadcast() || ip.is_multicast() {
        return None;
    }
    // 100.64.0.0/10 is the shared address space for carrier-grade NAT (RFC 6598).
    let is_shared = ip.octets()[0] == 100 && ip.octets()[1] & 0xC0 == 64;
    let is_of_site = ip.is_private() || ip.is_link_local() || is_shared;
    Some(if ip.is_loopback() {
        Scope::Machine
    } else if is_of_site {
        Scope::Site
    } else {
        Scope::Internet
    })
}

fn scope_v6(ip: Ipv6Addr) -> Option<Scope> {
    if ip.is_unspecified() || ip.is_multicast() {
        return None;
    }
    let is_of_site = ip.is_unique_local() || ip.is_unicast_link_local();
    Some(if ip.is_loopback() {
        Scope::Machine
    } else if is_of_site {
        Scope::Site
    } else {
        Scope::Internet
    })
}

/// Whether a node at the address `by` may refer this node to `address`. The scope of `address` must be at
/// least as wide, so that a node on the Internet cannot direct packets into the local network or to loopback.
pub(super) fn may_name(by: SocketAddr, address: SocketAddr) -> bool {
    scope(address).is_some_and(|named| scope(by).is_some_and(|by| named >= by))
}

/// Whether the two addresses may belong to the same owner.
pub(super) fn may_share_owner(one: SocketAddr, other: SocketAddr) -> bool {
    one == other || Range::of(one).is_some_and(|range| Range::of(other) == Some(range))
}

impl RangeCounts {
    pub(super) fn of(&self, range: Option<Range>) -> usize {
        range.and_then(|range| self.0.get(&range).copied()).unwrap_or(0)
    }

    pub(super) fn add(&mut self, address: SocketAddr) {
        if let Some(range) = Range::of(address) {
            *self.0.entry(range).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, address: SocketAddr) {
        if let Some(range) = Range::of(address)
            && let Some(count) = self.0.get_mut(&range)
        {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&range);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().expect("valid"), 7946)
    }

    #[test]
    fn addresses_with_the_same_prefix_are_one_range() {
        let range = |ip| Range::of(address(ip));
        assert_eq!(range("203.0.113.1"), range("203.0.113.200"));
        assert_eq!(range("203.0.113.1"), range("::ffff:203.0.113.9"));
        assert_ne!(range("203.0.113.1"), range("203.0.114.1"));
        assert_eq!(range("2001:db8:7:1::1"), range("2001:db8:7:2::9"));
        assert_ne!(range("2001:db8:7::1"), range("2001:db8:8::1"));
        assert_eq!(range("192.168.0.1"), None);
    }

    #[test]
    fn only_public_addresses_in_one_range_may_share_an_owner() {
        let may_share = |one, other| may_share_owner(address(one), address(other));
        assert!(may_share("203.0.113.1", "203.0.113.200") && !may_share("203.0.113.1", "203.0.114.1"));
        assert!(may_share("192.168.0.1", "192.168.0.1") && !may_share("192.168.0.1", "192.168.0.2"));
    }

    #[test]
    fn a_public_node_cannot_refer_to_private_addresses() {
        let may_name = |by, named| may_name(address(by), address(named));
        assert!(may_name("203.0.113.1", "198.51.100.7"));
        for inner in [
            "127.0.0.1",
            "10.0.0.1",
            "192.168.1.1",
            "169.254.169.254",
            "100.64.0.1",
            "::1",
            "fe80::1",
            "fd00::1",
        ] {
            assert!(!may_name("203.0.113.1", inner), "{inner}");
        }
        assert!(may_name("192.168.1.5", "192.168.1.6") && may_name("192.168.1.5", "203.0.113.1"));
        assert!(may_name("127.0.0.1", "127.0.0.1") && !may_name("192.168.1.5", "127.0.0.1"));
        for nobody in ["0.0.0.0", "255.255.255.255", "224.0.0.1", "::", "ff02::1"] {
            assert!(!may_name("127.0.0.1", nobody), "{nobody}");
        }
    }
}
