//! Creates a member of a replicated log that is stored in NATS JetStream.

use std::net::IpAddr;

use ovid_log::jetstream::JetStream;
use sha2::{Digest, Sha256};

use super::BoxRole;
use super::factory::secret_of;
use crate::config::{AgentId, Entry, SharedLog};
use crate::server::{ConnId, Server};

impl Server {
    /// If a member of a log has dialled `conn` to reach one of its NATS servers, returns that server's host
    /// and the log's `authority` setting.
    pub(crate) fn nats_server_of(&mut self, conn: ConnId) -> Option<(IpAddr, Option<String>)> {
        let core = self.core.as_box()?;
        let (connection, role) = (core.connections.get(conn)?, &core.role);
        let name = role.directory.name(connection.agent);
        let choice = role.configuration.agents.iter().find(|(id, _)| id.as_str() == name)?.1.jetstream()?;
        let is_listed = choice.settings.servers.iter().any(|server| server.address == connection.peer);
        is_listed.then(|| (connection.peer.ip(), choice.authority))
    }
}

impl BoxRole {
    /// Returns `None` if the entry's log is not on JetStream.
    pub(super) fn jetstream(&mut self, id: &AgentId, entry: &Entry, log: &SharedLog) -> Option<JetStream> {
        let mut choice = entry.jetstream()?;
        let login = choice.login(|name| std::env::var(name).ok()).map(|login| choice.settings.login = login);
        // The member's random seed must differ at each start. If this box has a `seed` setting, `self.seeds`
        // yields the same numbers every time, so mix in the box's secret, which is new at each start.
        let nonce = self.secret.as_ref().map(|secret| Sha256::digest(secret_of(secret, id)));
        let nonce = nonce.and_then(|bytes| bytes.first_chunk().copied()).map_or(0, u64::from_be_bytes);
        let members = log.members.iter().map(AgentId::to_string).collect();
        let member = JetStream::new(choice.settings, id.as_str(), members, self.seeds.number() ^ nonce);
        Some(match login {
            Ok(()) => member,
            Err(why) => member.failed(why),
        })
    }
}
