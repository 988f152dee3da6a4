//! What one box knows about the agents in the configuration: the numeric ids that it uses for them, the boxes
//! that host them, and the routes of its own agents.
//!
//! The *path* to an agent is the box that hosts it, together with the current link to that box. An *epoch* is
//! a counter that increases whenever a link or path is replaced.

use std::collections::BTreeMap;

use ovid_agent::grid::ServerId;
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Dest, Epoch, Peer, Port};
use smallvec::SmallVec;

use crate::config::{AgentId, Entry};

/// The box that hosts an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Home {
    /// On this box.
    Here,
    /// On another box.
    Box(ServerId),
    /// The agent has been removed from the configuration.
    Nowhere,
}

#[derive(Debug)]
struct AgentRecord {
    id: AgentId,
    home: Home,
    /// How many times an agent of this name has started on this box. While the agent is local, this is the
    /// epoch of the path to it.
    starts: Epoch,
    /// The current path to the agent: its box, and the epoch of the link to that box.
    path: Option<(Home, Epoch)>,
    /// The number of paths that have led to the agent so far. Other agents see this number as the epoch of
    /// their link to this agent.
    paths: Epoch,
}

/// All agents by name and id, and the routes of the local agents.
#[derive(Debug, Default)]
pub(super) struct Directory {
    known: Vec<AgentRecord>,
    by_name: SortedMap<String, Peer>,
    routes: SortedMap<Peer, SortedMap<String, Vec<(Peer, Port)>>>,
}

impl Directory {
    /// Sets the box that hosts an agent. Returns the agent's numeric id, which never changes.
    pub(super) fn place(&mut self, id: &AgentId, home: Home) -> Peer {
        let next = Peer(u32::try_from(self.known.len()).expect("fewer than 2^32 agents"));
        let peer = *self.by_name.entry(id.to_string()).or_insert(next);
        if peer == next {
            let (starts, path, paths) = (Epoch(0), None, Epoch(0));
            self.known.push(AgentRecord { id: id.clone(), home, starts, path, paths });
        } else {
            self.known[peer.index()].home = home;
        }
        peer
    }

    /// Records that an agent has been started on this box.
    pub(super) fn start(&mut self, peer: Peer) {
        self.known[peer.index()].starts.0 += 1;
    }

    /// Sets the routes of a local agent. Unknown targets are skipped.
    pub(super) fn route(&mut self, peer: Peer, entry: &Entry) {
        let lead = |targets: &BTreeMap<AgentId, Port>| {
            targets.iter().filter_map(|(id, port)| Some((self.find(id.as_str())?, *port))).collect()
        };
        let routes = entry.routes.iter().map(|(name, targets)| (name.clone(), lead(&targets.0))).collect();
        self.routes.insert(peer, routes);
    }

    /// Removes the routes of a local agent.
    pub(super) fn unroute(&mut self, peer: Peer) {
        self.routes.remove(&peer);
    }

    pub(super) fn find(&self, name: &str) -> Option<Peer> {
        self.by_name.get(name).copied()
    }

    pub(super) fn id(&self, peer: Peer) -> Option<&AgentId> {
        self.known.get(peer.index()).map(|known| &known.id)
    }

    /// The name of an agent, for log lines.
    pub(super) fn name(&self, peer: Peer) -> &str {
        self.id(peer).map_or("?", AgentId::as_str)
    }

    /// The box that hosts an agent.
    pub(super) fn home(&self, peer: Peer) -> Home {
        self.known.get(peer.index()).map_or(Home::Nowhere, |known| known.home)
    }

    /// How many times an agent has started on this box.
    pub(super) fn starts(&self, peer: Peer) -> Epoch {
        self.known.get(peer.index()).map_or(Epoch(0), |known| known.starts)
    }

    /// Sets the current path to an agent.
    pub(super) fn set_path(&mut self, peer: Peer, path: Option<(Home, Epoch)>) {
        let Some(known) = self.known.get_mut(peer.index()) else { return };
        if path.is_some() && path != known.path {
            known.paths.0 += 1;
        }
        known.path = path;
    }

    /// The epoch of the link to an agent, if it is reachable. An agent that moves to another box gets a new
    /// epoch, even if the link to its old box is still up.
    pub(super) fn link(&self, peer: Peer) -> Option<Epoch> {
        let known = self.known.get(peer.index())?;
        known.path.map(|_| known.paths)
    }

    /// All agents, in order of id.
    pub(super) fn peers(&self) -> impl Iterator<Item = Peer> + use<> {
        (0..u32::try_from(self.known.len()).unwrap_or(u32::MAX)).map(Peer)
    }

    /// The names of a local agent's routes, sorted.
    pub(super) fn route_names(&self, peer: Peer) -> Vec<String> {
        self.routes.get(&peer).map_or_default(|routes| routes.keys().cloned().collect())
    }

    /// The distinct targets of all routes of a local agent, sorted and excluding the agent itself.
    pub(super) fn neighbours(&self, peer: Peer) -> Vec<Peer> {
        let routes = self.routes.get(&peer).into_iter().flat_map(SortedMap::values);
        let mut neighbours: Vec<Peer> =
            routes.flatten().map(|(to, _)| *to).filter(|to| *to != peer).collect();
        neighbours.sort_unstable();
        neighbours.dedup();
        neighbours
    }

    /// The receivers of a message that the local agent `from` sends to `dest`, or `None` if it has no such
    /// route.
    pub(super) fn resolve(&self, from: Peer, dest: &Dest) -> Option<SmallVec<(Peer, Port), 2>> {
        match dest {
            Dest::Peer(peer, port) => Some(SmallVec::from([(*peer, *port)])),
            Dest::Route(name) => {
                self.routes.get(&from)?.get(name.as_ref()).map(|to| SmallVec::from(to.as_slice()))
            }
        }
    }
}
