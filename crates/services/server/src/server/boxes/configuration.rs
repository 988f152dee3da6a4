//! Applies a configuration to a box. The configuration determines which agents
//! the box hosts, which boxes it links to, and which neighbours (route targets) each agent can reach.
//!
//! **Invariants.** Commands that a removed agent has not answered get an error. When an agent moves to
//! another box, its neighbours get a `LinkDown` for the old location, and a `LinkUp` once they can reach the
//! new one. Boxes reload one after another, so they may briefly have different configurations.

use bytes::Bytes;
use log::{info, warn};
use ovid_agent::grid::BoxAddress;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Input, Peer, Why};
use ovid_log::replicated::Goal;

use super::directory::Home;
use super::{BoxRole, ExperimentSetup, factory};
use crate::config::{AgentId, Configuration, Entry};
use crate::server::agents::QueuedInput;
use crate::server::core::{Core, SessionOutput};
use crate::server::outputs::Action;

/// The agents of this box that a new configuration has changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    pub(super) added: Vec<AgentId>,
    pub(super) removed: Vec<AgentId>,
    pub(super) rerouted: Vec<AgentId>,
    pub(super) restarted: Vec<AgentId>,
}

impl Core<BoxRole> {
    /// Applies a configuration, and returns how this box's agents changed.
    pub(super) fn apply_configuration(&mut self, configuration: Configuration, now: Time) -> Changes {
        self.apply_boxes(&configuration, now);
        let role = &mut *self.role;
        let settings = configuration.settings_of(role.address);
        let ExperimentSetup { loss, duplicate, delay } = role.experiment_setup;
        role.experiment.set(
            loss.unwrap_or(settings.loss),
            duplicate.unwrap_or(settings.duplicate),
            delay.unwrap_or(settings.delay),
        );
        let old = std::mem::take(&mut role.configuration);
        for peer in role.directory.peers().collect::<Vec<_>>() {
            if let Some(id) =
                role.directory.id(peer).filter(|id| !configuration.agents.contains_key(*id)).cloned()
            {
                role.directory.place(&id, Home::Nowhere);
            }
        }
        for (id, entry) in &configuration.agents {
            let home = match role.boxes.get(&entry.on) {
                _ if entry.on == role.address => Home::Here,
                Some(number) => Home::Box(*number),
                None => Home::Nowhere,
            };
            role.directory.place(id, home);
        }
        let changes = self.apply_agents(&old, &configuration, now);
        self.role.digests.set_own(&configuration);
        for other in self.links.up().map(|(other, _)| other).collect::<Vec<_>>() {
            self.send_digest(other, now);
        }
        self.role.configuration = configuration;
        self.role.apply_backups();
        self.apply_status_port();
        changes
    }

    fn apply_boxes(&mut self, configuration: &Configuration, now: Time) {
        let Self { links, outputs, role, .. } = self;
        let wanted = configuration.boxes();
        let gone: Vec<BoxAddress> = role.boxes.keys().filter(|on| !wanted.contains(on)).copied().collect();
        for address in gone {
            if let Some(number) = role.boxes.remove(&address) {
                links.remove_box(number, now, outputs);
                role.digests.forget(number);
            }
        }
        for address in wanted.into_iter().filter(|address| *address != role.address) {
            if role.boxes.contains_key(&address) {
                continue;
            }
            match links.admit(address, now) {
                Some(number) => {
                    role.boxes.insert(address, number);
                }
                None => warn!("server: too many boxes left_out={address}"),
            }
        }
    }

    fn apply_agents(&mut self, old: &Configuration, new: &Configuration, now: Time) -> Changes {
        let mut changes = Changes::default();
        let own = self.role.address;
        let stays = |id: &AgentId, entry: &Entry| new.agents.get(id).is_some_and(|now| entry.can_become(now));
        for (id, _) in old.agents_on(own).filter(|(id, entry)| !stays(id, entry)) {
            let Some(peer) = self.role.directory.find(id.as_str()) else { continue };
            self.role.directory.unroute(peer);
            let again = new.agents.get(id).is_some_and(|entry| entry.on == own);
            self.remove_agent(peer, id, again);
            if again { changes.restarted.push(id.clone()) } else { changes.removed.push(id.clone()) }
        }
        for (id, entry) in new.agents_on(own) {
            let Some(peer) = self.role.directory.find(id.as_str()) else { continue };
            let before = old.agents.get(id).filter(|before| before.on == own && stays(id, before));
            self.role.directory.route(peer, entry);
            if let Some(before) = before {
                let goal = entry.goal();
                if before.routes != entry.routes || before.goal() != goal {
                    changes.rerouted.push(id.clone());
                    let mut routes = self.role.directory.route_names(peer);
                    routes.extend(goal.iter().flat_map(Goal::routes));
                    self.agents.post(peer, QueuedInput::Rerouted(routes));
                }
            } else if self.add_agent(peer, id, entry) && !changes.restarted.contains(id) {
                changes.added.push(id.clone());
            }
        }
        self.refresh_links(Some(Why::Removed), now);
        changes
    }

    /// Deletes an agent's store (its copy of a replicated log) at the agent's request, and restarts the
    /// agent.
    pub(super) fn discard(&mut self, peer: Peer, now: Time) {
        let Some(id) = self.role.directory.id(peer).cloned() else { return };
        let Some(log) = self.role.logs.own(peer) else {
            return self.role.refuse(peer, "this agent has no store of its own");
        };
        info!("server: deleting the copy of a log that has moved to other boxes agent={id}");
        self.outputs.act(Action::DeleteStore(log));
        self.restart_agent(peer, now);
    }

    /// Replaces an agent with a new instance, which recovers from its log.
    pub(super) fn restart_agent(&mut self, peer: Peer, now: Time) {
        let Some(id) = self.role.directory.id(peer).cloned() else { return };
        let Some(entry) = self.role.configuration.agents.get(&id).cloned() else { return };
        self.remove_agent(peer, &id, true);
        self.add_agent(peer, &id, &entry);
        self.role.apply_backups();
        self.refresh_links(Some(Why::Closed), now);
    }

    /// Stops an agent of this box. `again` says whether it is being restarted.
    fn remove_agent(&mut self, peer: Peer, id: &AgentId, again: bool) {
        let why = if again {
            "was restarted before it replied"
        } else {
            "was removed from this box before it replied"
        };
        let answer = Bytes::from(format!("error agent {id} {why}"));
        let owed = self.agents.remove(peer).into_iter();
        self.session_outputs.extend(owed.map(|request| SessionOutput::Answer(request, vec![answer.clone()])));
        self.role.logs.close(peer, &mut self.outputs);
        self.connections.forget(peer, &mut self.outputs);
    }

    /// Creates an agent on this box and opens its log. Returns `false` if it cannot be created.
    fn add_agent(&mut self, peer: Peer, id: &AgentId, entry: &Entry) -> bool {
        let role = &mut *self.role;
        let Some(agent) = role.make(id, entry) else { return false };
        role.directory.start(peer);
        self.agents.insert(peer, agent);
        let (kind, name) = factory::log_of(&role.folder, id, entry);
        if role.logs.open(peer, kind, &name, &mut self.outputs) {
            self.agents.post(peer, QueuedInput::Start);
        }
        true
    }

    /// Sends each agent `LinkUp` and `LinkDown` for the neighbours whose reachability has changed. `why` is
    /// the reason given in `LinkDown`.
    pub(super) fn refresh_links(&mut self, why: Option<Why>, now: Time) {
        let role = &mut *self.role;
        for peer in role.directory.peers() {
            let home = role.directory.home(peer);
            let epoch = match home {
                Home::Here => {
                    let has_started = self.agents.get(peer).is_some_and(|hosted| hosted.started);
                    has_started.then(|| role.directory.starts(peer))
                }
                Home::Box(number) => self.links.epoch(number),
                Home::Nowhere => None,
            };
            role.directory.set_path(peer, epoch.map(|epoch| (home, epoch)));
        }
        for agent in self.agents.peers() {
            let role = &*self.role;
            let Some(hosted) = self.agents.get(agent).filter(|hosted| hosted.started) else { continue };
            let neighbours = role.directory.neighbours(agent);
            let wanted: SortedMap<Peer, Epoch> =
                neighbours.into_iter().filter_map(|peer| Some((peer, role.directory.link(peer)?))).collect();
            if wanted == hosted.up {
                continue;
            }
            let why = why.unwrap_or(Why::Broken);
            let lost: Vec<(Peer, Epoch)> = difference(&hosted.up, &wanted);
            let found: Vec<(Peer, Epoch)> = difference(&wanted, &hosted.up);
            if let Some(hosted) = self.agents.get_mut(agent) {
                hosted.up = wanted;
            }
            for (peer, epoch) in lost {
                self.deliver(agent, Input::LinkDown { peer, epoch, why }, now);
            }
            for (peer, epoch) in found {
                self.deliver(agent, Input::LinkUp { peer, epoch }, now);
            }
        }
    }
}

/// The links in `of` that are not in `without`.
fn difference(of: &SortedMap<Peer, Epoch>, without: &SortedMap<Peer, Epoch>) -> Vec<(Peer, Epoch)> {
    of.iter().filter(|(peer, epoch)| without.get(peer) != Some(*epoch)).map(|(p, e)| (*p, *e)).collect()
}
