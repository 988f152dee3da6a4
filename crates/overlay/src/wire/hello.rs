//! The first frame on each connection between two members.

use ovid_agent::WireError;
use ovid_agent::grid::BoxAddress;

use crate::Id;
use crate::id::take;

/// Who has opened a connection, and what for. For a link, the other side answers with its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) purpose: Purpose,
    /// The address at which the sender accepts connections.
    pub(super) from: BoxAddress,
    /// Differs between the starts of one member.
    pub(super) life: u64,
    /// The name of the overlay. Members of other overlays are refused.
    pub(super) overlay: String,
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Link,
    /// One message follows, then the connection ends.
    OneShot,
    /// The sender wants to know the address of the member behind a host name.
    Find,
}

/// The version of this protocol, which is the first byte.
const VERSION: u8 = 1;
/// The longest name of an overlay, in bytes.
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
            return Err(WireError::new(format!("version {version} of the overlay's protocol is unknown")));
        }
        let purposes = [Purpose::Link, Purpose::OneShot, Purpose::Find];
        let purpose = purposes.into_iter().find(|known| *known as u8 == purpose);
        let purpose = purpose.ok_or_else(|| WireError::new("the connection has no known purpose"))?;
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
        fn a_hello_survives_encoding(port in 1u16.., life: u64, overlay in "[a-zé]{0,20}") {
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
        fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>) {
            let _ = Hello::decode(&bytes);
        }
    }
}
