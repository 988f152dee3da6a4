//! The termination protocol: elects a new coordinator after a crash, and resolves the change that was left
//! open.

use std::collections::{BTreeMap, BTreeSet};

use ovid_agent::Peer;

use super::messages::{Body, Flaw, State};
use super::{Commit, Role};

/// Tracks which servers must respond before a server with an empty log may form the first group.
#[derive(Clone, Debug, Default)]
pub(super) struct FirstStart {
    /// The links on which no message has arrived yet. The server at the other end is running, but its id is
    /// still unknown.
    pub(super) unidentified: BTreeSet<Peer>,
    /// Servers that announced a later term. They may have committed changes, even if they have crashed since.
    pub(super) ahead: BTreeSet<u16>,
}

impl Commit {
    /// Elects the next live server if the coordinator has crashed.
    pub(super) fn elect(&mut self) {
        let waits = self.election_at.is_some() || (self.operational && self.flaw == Some(Flaw::NoTakeover));
        if waits || !matches!(self.role, Role::Participant) {
            return;
        }
        // An operational server (one that has joined a group since it started) does not consider a restarted
        // server a candidate, because that server's state may be out of date.
        let takes_part = |id: &u16| self.state.group.contains(id) && !self.failed.contains(id);
        let reachable =
            self.driver.links.keys().filter(|id| !self.operational || takes_part(id)).chain([&self.id]);
        let servers = u64::from(self.servers);
        let distance = |id: &u16| (u64::from(*id) + servers - self.term % servers) % servers;
        let Some((more, id)) = reachable.map(|id| (distance(id), *id)).min() else { return };
        let term = self.term.saturating_add(more);
        if id == self.id {
            // If this server was the coordinator of the current term before it restarted, it starts a new
            // term.
            self.take_over(if term == self.term { term.saturating_add(servers) } else { term });
        } else if term != self.term {
            // Tell the elected server the current term, which it may not know yet.
            self.send([id], &Body::Hello);
        }
    }

    fn take_over(&mut self, term: u64) {
        self.term = term;
        self.role = Role::Elected(BTreeMap::new());
        self.driver.say(format!("coordinator {}", self.id));
        self.send(self.driver.links.keys().copied().collect::<Vec<_>>(), &Body::StateRequest);
        self.advance();
    }

    /// Resolves the previous coordinator's open change, once every server that may have a later state has
    /// responded.
    pub(super) fn terminate(&mut self) -> bool {
        let Role::Elected(states) = &self.role else { return false };
        let has_responded = |id: &u16| {
            *id == self.id || states.contains_key(id) || (self.operational && self.failed.contains(id))
        };
        let all = || states.values().chain([&self.state]);
        let last = all().map(State::version).max();
        let latest = || all().filter(|state| Some(state.version()) == last);
        let is_complete = latest().any(|state| state.group.iter().all(has_responded));
        if !is_complete && !self.can_form_first_group(states) && self.flaw != Some(Flaw::RecoversAlone) {
            return false;
        }
        let group = states.keys().copied().chain([self.id]).collect();
        let committable = latest().find(|state| state.is_committable());
        // If all servers are uncertain, none has committed, so it is safe to abort.
        let aborted = || latest().next().map(|state| State { open: None, ..state.clone() });
        self.state = committable.cloned().or_else(aborted).unwrap_or_default();
        // After a total failure, terms are counted from 0 again. Raise the term so that it exceeds the term
        // of every earlier group.
        let (servers, missing) =
            (u64::from(self.servers), self.state.term.saturating_add(1).saturating_sub(self.term));
        self.term = self.term.saturating_add(missing.div_ceil(servers).saturating_mul(servers));
        self.form_group(group)
    }

    /// Whether all running servers have answered, and none of them has ever been in a group. This server does
    /// not wait for servers that are not running, because they may never start.
    fn can_form_first_group(&self, states: &BTreeMap<u16, State>) -> bool {
        self.first_start.as_ref().is_some_and(|FirstStart { unidentified, ahead }| {
            unidentified.is_empty()
                && self.driver.links.keys().chain(ahead).all(|id| states.contains_key(id))
                && states.values().all(|state| state.number == 0)
        })
    }
}
