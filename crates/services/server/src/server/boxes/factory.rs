//! Creates agents from their configuration entries, each with the log that its entry selects.

use std::net::SocketAddr;

use hmac::{Hmac, KeyInit, Mac};
use log::warn;
use ovid_agent::{AnyAgent, ErasedAgent, Guard, Secret, Setup};
use ovid_log::raft::Raft;
use ovid_log::replicated::{Goal, Identity, LOG_ROUTE, Replicated, ReplicatedLog};
use ovid_log::types::make_any;
use ovid_overlay::Place;
use ovid_overlay::overlaid::Overlaid;
use serde_json::Value;
use sha2::Sha256;

use super::BoxRole;
use super::logs::LogKind;
use crate::config::{AgentId, Entry, LogChoice, OverlayChoice, SharedLog, file_name_of, own_attrs};

impl BoxRole {
    /// Creates an agent for this box.
    pub(super) fn make(&mut self, id: &AgentId, entry: &Entry) -> Option<Box<dyn ErasedAgent>> {
        let is_own = |name: &&String| !(entry.is_replicated() && **name == LOG_ROUTE);
        // This was validated when the configuration was parsed.
        let overlay = OverlayChoice::of(&entry.attrs, self.at_start.encrypts_links()).ok().flatten();
        let of_overlay = overlay.iter().flat_map(|choice| choice.routes.keys());
        let mut routes: Vec<String> = entry.routes.keys().filter(is_own).chain(of_overlay).cloned().collect();
        routes.sort_unstable();
        let mut attrs = own_attrs(&entry.attrs);
        let part = entry.part();
        attrs.0.values_mut().for_each(|value| self.substitute_address(value));
        let setup = Setup::new(id.as_str(), &attrs, &routes, self.seeds.number());
        let secret = self.secret.as_ref().map(|secret| secret_of(secret, id));
        let setup = setup.with_secret(secret).with_calendar(self.calendar.clone());
        let setup = setup.with_log(entry.log.keeper());
        let mut setup = match &part {
            Some(part) => setup.with_shard(part.index()),
            None => setup,
        };
        // This should not fail: validating the configuration has already created the agent once.
        let agent = match make_any(&self.registry, &entry.kind, &mut setup) {
            Some(Ok(agent)) => agent,
            Some(Err(mistake)) => {
                warn!("server: cannot create agent={id} why=\"{mistake}\"");
                return None;
            }
            None => {
                warn!("server: cannot create agent={id} why=\"no type {:?}\"", entry.kind);
                return None;
            }
        };
        // Unless its members show certificates, an overlay on loopback follows the rule for unencrypted
        // links.
        if let Some(OverlayChoice { settings, .. }) = &overlay
            && settings.at.ip().to_canonical().is_loopback()
            && !(self.at_start.plain || (settings.tls && self.at_start.encrypts_links()))
        {
            let refusal = "this overlay admits only the user who runs the box: run all boxes as one user, or set \
                           \"plain\": true in the settings of all boxes\n";
            setup.guard_port(Place(0).port(), Guard::OwnerOnly { refusal });
        }
        self.guards.insert(id.to_string(), setup.guards().to_vec());
        self.anonymous_tls.insert(id.to_string(), setup.has_anonymous_tls());
        let agent = match overlay {
            Some(OverlayChoice { settings, routes }) => {
                let (agent, calendar) = (AnyAgent::new(agent), self.calendar.clone());
                <dyn ErasedAgent>::of(Overlaid::new(agent, settings, routes, self.seeds.number(), calendar))
            }
            None => agent,
        };
        Some(match &entry.log {
            LogChoice::Replicated(log) => self.replicated(id, entry, log, agent),
            _ => agent,
        })
    }

    /// If an attribute is an address with this box's host name, replaces the name with its IP address. An
    /// agent may have to listen on that address, and agents cannot resolve names.
    fn substitute_address(&self, value: &mut Value) {
        let Value::String(text) = value else { return };
        if self.place == self.address {
            return;
        }
        if let Ok(address) = text.parse::<SocketAddr>()
            && address.ip() == self.address.ip()
        {
            *text = SocketAddr::new(self.place.ip(), address.port()).to_string();
        }
    }

    /// Wraps a service in a member of a replicated log.
    fn replicated(
        &mut self,
        id: &AgentId,
        entry: &Entry,
        log: &SharedLog,
        service: Box<dyn ErasedAgent>,
    ) -> Box<dyn ErasedAgent> {
        let identity = Identity { name: id.to_string(), life: self.seeds.number(), greets: None };
        #[cfg(feature = "service")]
        if let Some(jetstream) = self.jetstream(id, entry, log) {
            return member(jetstream, service, identity, entry.goal());
        }
        let voters = log.voters.iter().map(AgentId::as_str);
        let raft = Raft::new(log.options.clone(), id.as_str(), voters, self.seeds.number()).with_identity();
        member(raft, service, identity, entry.goal())
    }
}

fn member(
    log: impl ReplicatedLog<Msg: Send> + Send + 'static,
    service: Box<dyn ErasedAgent>,
    identity: Identity,
    goal: Option<Goal>,
) -> Box<dyn ErasedAgent> {
    let member = Replicated::new(log, AnyAgent::new(service), identity);
    <dyn ErasedAgent>::of(match goal {
        Some(goal) => member.with_goal(goal),
        None => member,
    })
}

/// Derives an agent's secret from the box's secret, so that no agent can compute another agent's secret.
pub(super) fn secret_of(Secret(secret): &Secret, id: &AgentId) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(secret).expect("a key of any length will do");
    mac.update(b"ovid agent secret 1");
    mac.update(id.as_str().as_bytes());
    mac.finalize().into_bytes().into()
}

/// The kind of an agent's log, and its path relative to the data folder, without the extension. `folder` is
/// the box's folder.
pub(super) fn log_of(folder: &str, id: &AgentId, entry: &Entry) -> (LogKind, String) {
    let kind = match entry.log {
        LogChoice::Local => LogKind::Local,
        LogChoice::Memory => LogKind::Memory,
        LogChoice::Replicated(_) => LogKind::Own,
        LogChoice::None if entry.has_own_log() => LogKind::Own,
        LogChoice::None => LogKind::None,
    };
    (kind, format!("{folder}/{}", file_name_of(id.as_str())))
}
