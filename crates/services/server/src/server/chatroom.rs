//! Hosts the chat room, which is the only agent of a lab server or an overlay member.

use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::wire::msg_prefix;
use ovid_agent::{ErasedAgent, Peer};

use super::agents::QueuedInput;
use super::core::{Core, Role};
use super::status::Status;
use crate::chatroom::Chatroom;

/// The chat room's agent id. It cannot collide with a server id.
pub(super) const CHATROOM: Peer = Peer(u32::MAX);

impl<R: Role> Core<R> {
    /// Hosts the chat room of server `own`. By default a full message log rejects new messages, because the
    /// lab's tests compare whole logs. With `evicts`, it evicts its oldest messages instead.
    pub(super) fn host_chatroom(&mut self, own: ServerId, log_bytes_max: usize, evicts: bool) {
        let new = if evicts { Chatroom::dropping_oldest } else { Chatroom::new };
        self.agents.insert(CHATROOM, <dyn ErasedAgent>::of(new(msg_prefix(own), log_bytes_max)));
        self.agents.post(CHATROOM, QueuedInput::Start);
    }

    /// The chat room's counters. Empty on a server that has no chat room.
    pub(super) fn chatroom_counters(&self) -> Vec<(&'static str, u64)> {
        self.agents.get(CHATROOM).map_or_default(|hosted| hosted.agent.counters())
    }

    /// A lab server's reply to `status`.
    pub(super) fn lab_status(&self, now: Time) -> Status {
        Status::of(&self.links, &self.chatroom_counters(), self.started, now)
    }
}
