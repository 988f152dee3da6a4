//! The limits of the replicated state.

use ovid_agent::codec::encoded;

/// The limits of the replicated state. They are part of it ([`Command::Limits`](super::Command::Limits)): all servers
/// have to agree on whether a message is accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes of one message's payload.
    pub payload_bytes_max: usize,
    /// Messages between two users after the last one that the receiver has read, its own among them. In a group,
    /// older messages than that just do not count as unread any more.
    pub unread_max: u64,
    /// Messages of one conversation. Older ones are removed, a page at a time.
    pub history_max: u64,
    pub users_max: usize,
    /// Conversations of one user.
    pub conversations_max: usize,
    /// Members of a group.
    pub members_max: usize,
    /// Client instances that are remembered. The least recently used ones are forgotten first.
    pub clients_max: usize,
    /// Bytes of open pages (the ends of conversations) in memory. A conversation whose page had to be closed begins a
    /// new row with its next message.
    pub open_bytes_max: usize,
}

encoded! {
    struct Limits {
        unread_max,
        history_max,
        payload_bytes_max,
        users_max,
        conversations_max,
        members_max,
        clients_max,
        open_bytes_max,
    }
}

/// The longest address for e-mail, in bytes (RFC 5321, section 4.5.3.1.3, less the angle brackets).
pub(in crate::messenger) const EMAIL_BYTES_MAX: usize = 254;
/// The longest time that a client may give with a message, in bytes.
pub(in crate::messenger) const TIMESTAMP_BYTES_MAX: usize = 128;

impl Default for Limits {
    /// The limits until the log sets others. All servers have to agree on them, so these numbers must not change.
    fn default() -> Self {
        Self {
            payload_bytes_max: 64 * 1024,
            unread_max: 250_000,
            history_max: 1_000_000,
            users_max: 100_000,
            conversations_max: 10_000,
            members_max: 1_000,
            clients_max: 100_000,
            open_bytes_max: 32 * 1024 * 1024,
        }
    }
}
