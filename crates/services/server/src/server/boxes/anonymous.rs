//! Tells the event loop which ports and connections use TLS without authenticating their peers. This is
//! decided for each agent, so that the box's other agents still need a certificate and verify their peers.

use ovid_agent::Peer;

use super::BoxRole;
use crate::server::{AnyCore, ConnId, ListenerId, Server};

impl Server {
    pub(crate) fn is_anonymous_port(&self, listener: ListenerId) -> bool {
        let AnyCore::Box(core) = &self.core else { return false };
        core.connections.ports.first_at(listener).is_some_and(|(agent, _)| core.role.is_anonymous(agent))
    }

    pub(crate) fn is_anonymous_dial(&self, conn: ConnId) -> bool {
        let AnyCore::Box(core) = &self.core else { return false };
        core.connections.get(conn).is_some_and(|connection| core.role.is_anonymous(connection.agent))
    }
}

impl BoxRole {
    fn is_anonymous(&self, agent: Peer) -> bool {
        self.anonymous_tls.get(self.directory.name(agent)) == Some(&true)
    }
}
