//! The cluster key, which signs tokens and from which the cluster's identity is derived.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use ovid_agent::codec::encoded;
use sha2::Sha256;

/// A cluster's secret key. The first leader proposes it before any user exists. Servers read it from the
/// replicated log, and never display it or send it to clients or other clusters.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterKey([u8; 32]);

/// The identity of a cluster. A re-created cluster gets a new identity, even if it has the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterIdentity(pub [u8; 16]);

encoded! { struct ClusterKey(bytes) }
encoded! { struct ClusterIdentity(bytes) }

impl ClusterIdentity {
    /// Parses an identity from its wire form. Returns `None` if the length is wrong.
    pub fn of(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }
}

impl ClusterKey {
    /// Creates a key from these bytes, which must be random.
    pub fn new(key: [u8; 32]) -> Self {
        Self(key)
    }

    /// The identity of the cluster, which reveals nothing about the key.
    pub(crate) fn identity(&self) -> ClusterIdentity {
        let signed = self.signing(b"ovid chat identity 1").finalize().into_bytes();
        ClusterIdentity(*signed.first_chunk().expect("32 bytes"))
    }

    /// An HMAC with this key, domain-separated by `purpose`.
    pub(super) fn signing(&self, purpose: &[u8]) -> Hmac<Sha256> {
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.0).expect("HMAC accepts keys of any length");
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
