//! The key of a cluster. It signs tokens, and the cluster's identity is derived from it.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use ovid_agent::codec::encoded;
use sha2::Sha256;

/// The key of a cluster. The first leader proposes it, before there are any users. All servers read it from the log, and
/// nobody else has it. It is never shown.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; 32]);

/// The identity of a cluster. A cluster that is set up anew gets another identity, even under the same tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterIdentity(pub [u8; 16]);

encoded! { struct ClusterKey(bytes) }
encoded! { struct ClusterIdentity(bytes) }

impl ClusterIdentity {
    /// Reads an identity as it is sent; `None` if the length is wrong.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }
}

impl ClusterKey {
    /// A key of these bytes, which have to be random.
    pub fn new(key: [u8; 32]) -> Self {
        Self(key)
    }

    /// The identity of the cluster, which reveals nothing about the key.
    pub fn identity(&self) -> ClusterIdentity {
        let signed = self.signing(b"ovid chat identity 1").finalize().into_bytes();
        ClusterIdentity(*signed.first_chunk().expect("32 bytes"))
    }

    /// A signer with this key for one `purpose`. Its signatures are valid for no other purpose.
    pub(super) fn signing(&self, purpose: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("a key of any length will do");
        mac.update(purpose);
        mac
    }
}

impl fmt::Debug for ClusterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterKey(...)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_not_shown_and_each_has_its_identity() {
        let (one, other) = (ClusterKey::new([7; 32]), ClusterKey::new([8; 32]));
        assert_eq!(format!("{one:?}"), "ClusterKey(...)");
        assert_eq!(one.identity(), one.identity());
        assert_ne!(one.identity(), other.identity());
        assert_ne!(one.identity().0, [7; 16]);
    }
}
