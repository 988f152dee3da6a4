//! A range of IP addresses in CIDR notation.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Network {
    address: IpAddr,
    /// The number of trailing bits that may differ.
    host_bits: u32,
}

impl Network {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let bits: u32 = if address.is_ipv4() { 32 } else { 128 };
        Some(Self { address, host_bits: bits.checked_sub(length.parse().ok()?)? })
    }

    pub(super) fn contains(self, ip: IpAddr) -> bool {
        let difference = match (self.address, ip.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => u128::from(own.to_bits() ^ other.to_bits()),
            (IpAddr::V6(own), IpAddr::V6(other)) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        difference.unbounded_shr(self.host_bits) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_contains_the_addresses_of_its_family_with_its_prefix() {
        for (network, inside, outside) in [
            ("10.1.2.3/23", "10.1.3.255", "10.1.4.0"),
            ("127.0.0.1/32", "::ffff:127.0.0.1", "127.0.0.0"),
            ("0.0.0.0/0", "255.0.0.1", "::1"),
            ("::/0", "ff00::1", "10.0.0.1"),
        ] {
            let contains = |ip: &str| Network::parse(network).unwrap().contains(ip.parse().unwrap());
            assert!(contains(inside) && !contains(outside), "{network}");
        }
        assert_eq!(["10.0.0.1", "10.0.0.0/33", "a/8"].map(Network::parse), [None; 3]);
    }
}
