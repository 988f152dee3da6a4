//! Random bytes for keys. The agent is a deterministic state machine without an entropy source, so the bytes
//! are derived from a 32-byte secret that the server supplies each time it starts the agent.

use std::fmt;

use sha2::{Digest, Sha256};

/// A deterministic generator of unguessable 32-byte values.
pub(crate) struct Secrets {
    seed: [u8; 32],
    given: u64,
}

impl Secrets {
    /// `seed` must be different each time the agent starts.
    pub(crate) fn new(seed: [u8; 32]) -> Self {
        Self { seed, given: 0 }
    }

    pub(crate) fn fresh(&mut self) -> [u8; 32] {
        self.given += 1;
        let mut hash = Sha256::new_with_prefix(b"ovid herd secret");
        hash.update(self.seed);
        hash.update(self.given.to_be_bytes());
        hash.finalize().into()
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secrets").finish_non_exhaustive()
    }
}
