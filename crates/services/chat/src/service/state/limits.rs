//! The limits of the replicated state.

use ovid_agent::codec::encoded;

/// The limits of the replicated state. They are replicated themselves
/// ([`Command::Limits`](super::Command::Limits)), because all servers must agree on whether a message is
/// accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a message's payload, in bytes.
    pub payload_bytes_max: usize,
    /// The maximum number of messages after the recipient's read mark in a direct conversation, including
    /// messages that the recipient sent. Further messages are rejected. A group accepts further messages; its
    /// older ones stop counting as unread instead.
    pub unread_max: u64,
    /// The number of messages kept per conversation. Older ones are removed a page at a time.
    pub history_max: u64,
    pub users_max: usize,
    /// The maximum number of conversations per user.
    pub conversations_max: usize,
    /// The maximum number of members per group.
    pub members_max: usize,
    /// The maximum number of client instances remembered. The least recently used are forgotten first.
    pub clients_max: usize,
    /// The memory limit for open pages (the tails of conversations), in bytes. Beyond this limit, pages are
    /// closed before they are full, and the conversation's next message starts a new page.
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

/// The longest email address, in bytes (RFC 5321, section 4.5.3.1.3, minus the angle brackets).
pub(in crate::service) const EMAIL_BYTES_MAX: usize = 254;
/// The longest timestamp that a client may attach to a message, in bytes.
pub(in crate::service) const TIMESTAMP_BYTES_MAX: usize = 128;

impl Default for Limits {
    /// The limits in effect until the log sets others. All servers must agree on them whichever version they
    /// run, so these numbers must never change.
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
