//! Counts a node's outgoing traffic by category.

/// A category of traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Joining and liveness checks.
    Contacts,
    /// Finding nodes and values.
    Lookups,
    /// Publishing and replicating records.
    Records,
}

/// The requests and responses that a node has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    packets: [u64; 3],
    bytes: [u64; 3],
    /// Received packets that were malformed or matched no request.
    pub refused: u64,
}

impl Traffic {
    pub(super) fn sent(&mut self, work: Work, bytes: usize) {
        self.packets[work as usize] += 1;
        self.bytes[work as usize] += bytes as u64;
    }

    pub(crate) fn packets(&self, work: Work) -> u64 {
        self.packets[work as usize]
    }

    /// The bytes sent, excluding UDP and IP headers.
    pub(crate) fn bytes(&self, work: Work) -> u64 {
        self.bytes[work as usize]
    }
}
