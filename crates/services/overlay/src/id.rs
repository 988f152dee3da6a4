//! Node ids.

use std::fmt::{Debug, Display};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use ovid_agent::codec::{Encoding, Reader};
use ovid_agent::grid::BoxAddress;
use ovid_agent::{Peer, WireError};

/// A node id, which is also the address at which other nodes reach the node.
pub trait Id: Copy + Ord + Debug + Display + FromStr {
    /// Appends the encoded id to `bytes`.
    fn encode(self, bytes: &mut Vec<u8>);

    /// Decodes an id from the front of `bytes` and advances the slice.
    fn decode(bytes: &mut &[u8]) -> Result<Self, WireError>;
}

/// Encodes an id as a message field.
pub(crate) struct AsId;

impl<I: Id> Encoding<I> for AsId {
    fn put(id: &I, bytes: &mut Vec<u8>) {
        id.encode(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<I, WireError> {
        I::decode(reader.slice())
    }
}

/// Encodes a list of up to `MAX` ids. It has no length prefix, and extends to the end of the message.
pub(crate) struct IdsToEnd<const MAX: usize>;

impl<I: Id, const MAX: usize> Encoding<Box<[I]>> for IdsToEnd<MAX> {
    fn put(value: &Box<[I]>, bytes: &mut Vec<u8>) {
        for item in value {
            item.encode(bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Box<[I]>, WireError> {
        let mut items = Vec::new();
        while !reader.is_empty() {
            if items.len() == MAX {
                return Err(WireError::new(format!("a list of more than {MAX} items")));
            }
            items.push(I::decode(reader.slice())?);
        }
        Ok(items.into())
    }
}

/// The id type in the simulator: the node's number, encoded in four bytes.
impl Id for Peer {
    fn encode(self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.0.to_be_bytes());
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, WireError> {
        Ok(Self(u32::from_be_bytes(take(bytes)?)))
    }
}

/// The id type on real sockets: the node's listen address, encoded as the IP version (4 or 6), IP address and
/// port.
impl Id for BoxAddress {
    fn encode(self, bytes: &mut Vec<u8>) {
        match self.ip() {
            IpAddr::V4(ip) => {
                bytes.push(4);
                bytes.extend_from_slice(&ip.octets());
            }
            IpAddr::V6(ip) => {
                bytes.push(6);
                bytes.extend_from_slice(&ip.octets());
            }
        }
        bytes.extend_from_slice(&self.port().to_be_bytes());
    }

    fn decode(bytes: &mut &[u8]) -> Result<Self, WireError> {
        let ip = match take::<1>(bytes)? {
            [4] => IpAddr::V4(Ipv4Addr::from(take::<4>(bytes)?)),
            [6] => IpAddr::V6(Ipv6Addr::from(take::<16>(bytes)?)),
            [version] => return Err(WireError::new(format!("unknown IP version {version}"))),
        };
        let address = Self::new(SocketAddr::new(ip, u16::from_be_bytes(take(bytes)?)));
        if address.port() == 0 || address.ip().is_unspecified() {
            return Err(WireError::new(format!("{address} is not the address of a node")));
        }
        Ok(address)
    }
}

/// Takes `N` bytes from the front of `bytes`.
pub(super) fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u8; N], WireError> {
    let (first, rest) = bytes.split_first_chunk().ok_or_else(|| WireError::new("too short"))?;
    *bytes = rest;
    Ok(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip() {
        for text in ["127.0.0.1:3000", "[2001:db8::1]:1", "[::ffff:10.0.0.1]:9"] {
            let address: BoxAddress = text.parse().expect("valid");
            let mut bytes = Vec::new();
            address.encode(&mut bytes);
            assert_eq!(BoxAddress::decode(&mut &bytes[..]), Ok(address));
        }
    }

    #[test]
    fn invalid_addresses_are_refused() {
        for bytes in [&[4, 127, 0, 0, 1, 0, 0][..], &[4, 0, 0, 0, 0, 1, 1], &[5, 1], &[4, 1], &[]] {
            assert!(BoxAddress::decode(&mut { bytes }).is_err(), "{bytes:?}");
        }
    }
}
