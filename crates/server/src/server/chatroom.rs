//! The chatroom as a server hosts it: the one agent of a lab's server and of a member of an overlay.

use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::wire::msg_prefix;
use ovid_agent::{ErasedAgent, Peer};

use super::core::{Core, Role};
use super::hosting::Waiting;
use super::status::Status;
use crate::chatroom::Chatroom;

/// The number of the chatroom among the agents. No server has it.
pub(super) const CHATROOM: Peer = Peer(u32::MAX);

impl<R: Role> Core<R> {
    /// Hosts the chatroom of server `own`. A lab compares whole logs, so a full log refuses new messages there. One that `forgets` drops its oldest
    /// messages instead.
    pub(super) fn host_chatroom(&mut self, own: ServerId, log_bytes_max: usize, forgets: bool) {
        let new = if forgets { Chatroom::dropping_oldest } else { Chatroom::new };
        self.agents.insert(CHATROOM, <dyn ErasedAgent>::of(new(msg_prefix(own), log_bytes_max)));
        self.agents.post(CHATROOM, Waiting::Start);
    }

    /// The counters of the chatroom; none on a box.
    pub(super) fn chatroom_counters(&self) -> Vec<(&'static str, u64)> {
        self.agents.get(CHATROOM).map(|hosted| hosted.agent.counters()).unwrap_or_default()
    }

    /// The answer to `status` of a lab's server.
    pub(super) fn lab_status(&self, now: Time) -> Status {
        Status::of(&self.links, &self.chatroom_counters(), self.started, now)
    }
}
