//! What a node sends, by the work that it is for.

/// The work that a packet is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Joining, and knowing who is alive.
    Contacts,
    /// Finding nodes and values.
    Lookups,
    /// Publishing and copying records.
    Records,
}

/// The packets that a node has sent, requests and answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    packets: [u64; 3],
    bytes: [u64; 3],
    /// Packets that could not be read, or answered no request.
    pub refused: u64,
}

impl Traffic {
    pub(super) fn sent(&mut self, work: Work, bytes: usize) {
        self.packets[work as usize] += 1;
        self.bytes[work as usize] += bytes as u64;
    }

    pub fn packets(&self, work: Work) -> u64 {
        self.packets[work as usize]
    }

    /// Without the headers of UDP and IP.
    pub fn bytes(&self, work: Work) -> u64 {
        self.bytes[work as usize]
    }
}
