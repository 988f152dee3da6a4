//! What the host needs in order to let only the owner control a box, and reach its guarded ports.

use ovid_agent::time::Time;
use ovid_agent::{Guard, SecretText};
use ovid_overlay::Place;

use super::connections::Stage;
use super::core::Role;
use super::{AnyCore, Caller, ConnId, ListenerId, PortKind, Server};

impl Server {
    /// Admits everyone who has `token` to the control port.
    #[doc(hidden)]
    pub fn use_control_token(&mut self, token: SecretText) {
        self.masters.token = Some(token);
    }

    /// Whether the port for masters is a box's control port. Otherwise it speaks the protocol of a lab.
    pub(crate) fn has_control_port(&self) -> bool {
        matches!(&self.core, AnyCore::Box(core) if !core.role.is_lab())
    }

    /// Like [`Server::accepted`], for a connection to the control port.
    pub(crate) fn accepted_for_control(&mut self, caller: Caller, now: Time) -> ConnId {
        let conn = match (&caller, self.core.as_box()) {
            // A stranger must not displace a session, or keep the owner out.
            (Caller::Stranger(_), Some(core)) => {
                self.masters.make_room_for_stranger(&mut core.outputs);
                self.masters.accepted(false, now, &mut core.outputs)
            }
            _ => self.accepted(PortKind::Masters, now),
        };
        self.masters.stop_at_gate(conn, caller);
        conn
    }

    /// How the agent of `listener` wants it guarded.
    pub(crate) fn guard_of(&self, listener: ListenerId) -> Option<Guard> {
        let AnyCore::Box(core) = &self.core else { return None };
        let (agent, port) = core.connections.ports.first_at(listener)?;
        core.role.guard_of(core.role.agent_name(agent), port)
    }

    /// Whether `conn` is being dialled for an overlay that admits only the owner.
    pub(crate) fn dials_guarded_overlay(&self, conn: ConnId) -> bool {
        let AnyCore::Box(core) = &self.core else { return false };
        let Some(connection) = core.connections.get(conn) else { return false };
        let Stage::Dialling(token) = connection.stage else { return false };
        let guard = |place: Place| core.role.guard_of(core.role.agent_name(connection.agent), place.port());
        Place::of_dial(token).and_then(guard).is_some()
    }
}
