//! A message cache for the archive writer of a sharded chat. That writer runs on a front (a client-facing
//! agent), whose state holds no messages. The front therefore caches new messages until they are archived.
//! Otherwise each database transaction would have to fetch them from the shards, with one round trip per
//! conversation.

use ovid_agent::sorted::SortedMap;

use super::super::{ConversationId, Stored};
use super::copier::TURN_BYTES_MAX;

#[derive(Debug, Default)]
pub(super) struct MessageCache {
    /// The cached messages of each conversation, and their total size in bytes.
    conversations: SortedMap<ConversationId, (Vec<Stored>, usize)>,
    bytes: usize,
}

impl MessageCache {
    /// Caches a message if there is room. If there is none, the writer will read the message from its shard.
    pub(super) fn add(&mut self, id: ConversationId, message: &Stored) {
        let bytes = size_of::<Stored>() + message.timestamp.len() + message.payload.len();
        if self.bytes + bytes > BYTES_MAX {
            return;
        }
        let (messages, own_bytes) = self.conversations.entry(id).or_default();
        if *own_bytes < TURN_BYTES_MAX {
            messages.push(message.clone());
            *own_bytes += bytes;
            self.bytes += bytes;
        }
    }

    pub(super) fn take(&mut self, id: ConversationId) -> Vec<Stored> {
        let (messages, bytes) = self.conversations.remove(&id).unwrap_or_default();
        self.bytes -= bytes;
        messages
    }
}

const BYTES_MAX: usize = 16 * 1024 * 1024;
