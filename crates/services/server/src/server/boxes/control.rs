//! The administrative commands that a box accepts on its control port. Each connection to that port is a
//! session. After the `attach` command, a session's lines go to one agent instead of the box.

use log::info;
use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;
use ovid_agent::{Framing, Peer, Stream};

use super::BoxRole;
use super::configuration::Changes;
use super::directory::Home;
use crate::config::{self, AgentId, Configuration, Format};
use crate::server::PeerState;
use crate::server::connections::{Connections, Port, Traffic};
use crate::server::core::{Core, Role};
use crate::server::master::Batch;
use crate::server::master::gate::{AUTHENTICATED, COMMANDS};
use crate::server::outputs::Action;
use crate::server::status::{AgentStatus, BoxStatus, NeighbourStatus, PortStatus, line_of, milliseconds};

impl Core<BoxRole> {
    /// Replies with an error to a command that the session's agent did not consume.
    pub(super) fn refuse_command(&self, batch: &mut Batch<'_>, line: &[u8], agent: Peer) {
        if line.trim_ascii().is_empty() {
            return;
        }
        let name = self.role.agent_name(agent);
        if let Some(why) = self.agents.halted(agent) {
            return batch.answer(format!("error agent {name} has halted: {why}"));
        }
        // A session stays attached after its agent is removed, so that its lines are not mistaken for control
        // commands.
        let why = match self.agents.get(agent) {
            Some(hosted) if hosted.started => "does not recognize this command",
            Some(_) => "has not started yet",
            None => "is no longer on this box",
        };
        batch.answer(format!("error agent {name} {why}"));
    }

    /// Executes a command from a control session.
    pub(super) fn control_command(&mut self, batch: &mut Batch<'_>, line: &[u8], now: Time) {
        let text = String::from_utf8_lossy(line);
        let (verb, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        match (verb, rest.trim()) {
            ("status", "") => return batch.answer(line_of(&self.report(now))),
            ("attach", name) if self.attach(batch.conn(), name) => batch.answer(format!("attached {name}")),
            ("attach", name) => batch.answer(format!("error no agent named {name:?} runs on this box")),
            ("reload" | "check", text) => batch.answer(match self.check_change(text, now) {
                Ok(_) if verb == "check" => "acceptable".to_owned(),
                Ok(configuration) => format!("reloaded {}", self.apply_configuration(configuration, now)),
                Err(why) => format!("error {why}"),
            }),
            ("stop", "") => {
                batch.answer("stopping");
                self.end(Action::Stop, now);
            }
            // The session is open already.
            ("auth", _) => batch.answer(AUTHENTICATED),
            _ => return batch.answer_unknown(line, COMMANDS),
        }
        info!("control: command conn={} verb={verb}", batch.conn().0);
    }

    /// Parses a new configuration, and checks that this box can switch to it.
    fn check_change(&self, text: &str, now: Time) -> Result<Configuration, String> {
        let configuration = config::read(text, Format::Json, &self.role.registry).map_err(|findings| {
            findings.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ").replace('\n', " ")
        })?;
        self.role.check_encryption(&configuration)?;
        let log_of =
            |id: &AgentId| self.agents.get(self.role.directory.find(id.as_str())?)?.agent.log_status();
        self.role.configuration.check_change(&configuration, log_of, |on| self.is_running(on, now))?;
        Ok(configuration)
    }

    /// Whether `on` is the address of this box, or of another box that this one considers alive.
    fn is_running(&self, on: BoxAddress, now: Time) -> bool {
        let (roster, name) = (self.links.roster(), on.to_string());
        let is_alive = |peer| self.links.peer_state(peer, now).0 == PeerState::Alive;
        on == self.role.address || roster.others().any(|peer| roster.name(peer) == name && is_alive(peer))
    }

    pub(super) fn box_status(&self, now: Time) -> BoxStatus {
        let role = &self.role;
        BoxStatus {
            address: role.address.to_string(),
            uptime_ms: milliseconds(now.since(self.started)),
            agents: role.agents(self, now),
            boxes: self
                .links
                .roster()
                .others()
                .map(|peer| NeighbourStatus::of(&self.links, peer, now))
                .collect(),
            bytes_queued: self.links.queued_bytes() as u64,
            frames_dropped: role.frames_dropped + role.frames_early,
            frames_lost_on_purpose: role.experiment.lost(),
            connections_refused: self.connections.refused(),
            connections_overloaded: self.connections.overloaded,
            connections_unreadable: self.connections.unreadable,
            handshakes_failed: self.connections.handshakes_failed,
            links_dropped: self.links.links_dropped(),
            plain: role.at_start.plain,
        }
    }
}

impl BoxRole {
    fn agents(&self, core: &Core<Self>, now: Time) -> Vec<AgentStatus> {
        let here = self.directory.peers().filter(|peer| self.directory.home(*peer) == Home::Here);
        let status = |peer: Peer| {
            let hosted = core.agents.get(peer)?;
            let id = self.directory.id(peer)?;
            let kind = self.configuration.agents.get(id).map(|entry| entry.kind.clone());
            let counters = hosted.agent.counters();
            let counters = counters.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
            let (id, kind) = (id.to_string(), kind.unwrap_or_default());
            let halted = hosted.agent.halted().map(|why| format!("halted: {why}"));
            let trouble = halted.or_else(|| self.logs.trouble(peer));
            Some(AgentStatus {
                id,
                kind,
                started: hosted.started,
                counters,
                about: trouble.clone().or_else(|| hosted.agent.about()),
                trouble,
                log: hosted.agent.log_status().map(|log| core.without_silent_members(log, now)),
                ports: core
                    .connections
                    .ports_of(peer)
                    .map(|port| port_status(&core.connections, &port))
                    .collect(),
                dialled: core.connections.connections_of(peer, None) as u64,
            })
        };
        let mut agents: Vec<AgentStatus> = here
            .filter_map(|peer| Some(self.with_backup(peer, self.with_space(peer, status(peer)?))))
            .collect();
        agents.sort_by(|one, other| one.id.cmp(&other.id));
        agents
    }
}

fn port_status(connections: &Connections, port: &Port) -> PortStatus {
    let (carries, tls) = match port.carries {
        Traffic::Connections(Stream { framing, tls }) => {
            let name = match framing {
                Framing::Raw => "bytes",
                Framing::Lines { .. } => "lines",
                Framing::Lengths { .. } => "frames",
            };
            (name, tls)
        }
        Traffic::Datagrams => ("datagrams", false),
        Traffic::Http { tls } => ("http", tls),
    };
    let connections = connections.connections_of(port.agent, Some(port.id)) as u64;
    PortStatus {
        at: port.at,
        carries: format!("{carries}{}", if tls { " over tls" } else { "" }),
        connections,
    }
}

impl std::fmt::Display for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let list = |ids: &[AgentId]| ids.iter().map(AgentId::as_str).collect::<Vec<_>>().join(",");
        let Self { added, removed, rerouted, restarted } = self;
        write!(
            f,
            "added={} removed={} rerouted={} restarted={}",
            list(added),
            list(removed),
            list(rerouted),
            list(restarted)
        )
    }
}
