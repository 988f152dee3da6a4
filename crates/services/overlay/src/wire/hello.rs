//! The handshake frame that starts every connection in our own wire format.

use ovid_agent::WireError;
use ovid_agent::grid::BoxAddress;

use crate::Id;
use crate::id::take;

/// Identifies the sender and the purpose of the connection. For a link, the other side replies with its own
/// `Hello`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) purpose: Purpose,
    /// The address at which the sender accepts connections.
    pub(super) from: BoxAddress,
    /// A random id that changes when the sender restarts.
    pub(super) life: u64,
    /// The name of the overlay. Connections from other overlays are rejected.
    pub(super) overlay: String,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Link,
    /// One message follows, and then the connection closes.
    OneShot,
    /// The sender dialled a DNS name, and wants to learn the address that identifies the receiver in the
    /// overlay.
    Find,
}

/// The protocol version, sent as the first byte.
const VERSION: u8 = 1;
/// The maximum length of an overlay's name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 255;

impl Hello {
    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend([VERSION, self.purpose as u8]);
        self.from.encode(bytes);
        bytes.extend(self.life.to_be_bytes());
        bytes.extend(self.overlay.as_bytes());
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Result<Self, WireError> {
        let [version, purpose] = take(&mut bytes)?;
        if version != VERSION {
            return Err(WireError::new(format!("unknown overlay protocol version {version}")));
        }
        let purposes = [Purpose::Link, Purpose::OneShot, Purpose::Find];
        let purpose = purposes.into_iter().find(|known| *known as u8 == purpose);
        let purpose = purpose.ok_or_else(|| WireError::new("unknown connection purpose in the handshake"))?;
        let from = BoxAddress::decode(&mut bytes)?;
        let life = u64::from_be_bytes(take(&mut bytes)?);
        if bytes.len() > NAME_BYTES_MAX {
            return Err(WireError::new("the name of the overlay is too long"));
        }
        let overlay = std::str::from_utf8(bytes).map_err(|_| WireError::new("not UTF-8"))?.to_owned();
        Ok(Self { purpose, from, life, overlay })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_hello_round_trips(port in 1u16.., life: u64, overlay in "[a-zé]{0,20}") {
            let from = BoxAddress::new(([10, 0, 0, 1], port).into());
            for purpose in [Purpose::Link, Purpose::OneShot, Purpose::Find] {
                let hello = Hello { purpose, from, life, overlay: overlay.clone() };
                let mut bytes = Vec::new();
                hello.encode(&mut bytes);
                prop_assert_eq!(Hello::decode(&bytes), Ok(hello));
                prop_assert!(Hello::decode(&bytes[..10]).is_err());
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = Hello::decode(&bytes);
        }
    }
}
