//! Replaces `other_roles.rs` and `control_port.rs` without the feature `boxes`. A lab server has no agents
//! with ports or logs, and no control port, so these events mean nothing to it.

#![expect(clippy::unused_self, reason = "called in the same way in both builds")]

use std::net::SocketAddr;

use ovid_agent::time::{Calendar, Time};
use ovid_agent::{Done, Guard};

use super::{Caller, ConnId, ListenerId, LogId, PortKind, Server, WorkId};

impl Server {
    pub(crate) fn refuses_plaintext(&self) -> bool {
        false
    }

    pub(crate) fn is_box(&self) -> bool {
        false
    }

    pub(crate) fn has_control_port(&self) -> bool {
        false
    }

    pub(crate) fn accepted_for_control(&mut self, _: Caller, now: Time) -> ConnId {
        self.accepted(PortKind::Masters, now)
    }

    pub(crate) fn guard_of(&self, _: ListenerId) -> Option<Guard> {
        None
    }

    pub(crate) fn is_anonymous_port(&self, _: ListenerId) -> bool {
        false
    }

    pub(crate) fn is_anonymous_dial(&self, _: ConnId) -> bool {
        false
    }

    pub(crate) fn dials_guarded_overlay(&self, _: ConnId) -> bool {
        false
    }

    pub(crate) fn halted(&mut self) -> Option<String> {
        None
    }

    pub(crate) fn calendar(&self) -> Option<&Calendar> {
        None
    }

    pub(crate) fn may_batch(&self, _: ConnId) -> bool {
        false
    }

    pub(crate) fn accepted_for_agent(&mut self, _: ListenerId, _: SocketAddr, _: Time) -> Option<ConnId> {
        None
    }

    pub(crate) fn agreed(&mut self, _: ConnId, _: Time) {}

    pub(crate) fn listening(&mut self, _: ListenerId, _: SocketAddr, _: Time) {}

    pub(crate) fn not_listening(&mut self, _: ListenerId, _: &str, _: Time) {}

    pub(crate) fn datagram(&mut self, _: ListenerId, _: SocketAddr, _: &[u8], _: Time) {}

    pub(crate) fn computed(&mut self, _: WorkId, _: Done, _: Time) {}

    pub(crate) fn log_failed(&mut self, _: LogId, _: &str, _: Time) {}

    pub(crate) fn lacks_descriptors(&mut self, _: SocketAddr) {}

    pub(crate) fn wake_agents(&mut self, _: Time) {}
}
