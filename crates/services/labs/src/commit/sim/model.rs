//! Explores all interleavings of two playlist changes. The coordinator itself votes no on the second change.

use ovid_agent::{Peer, Port};
use ovid_sim::Model;

use crate::commit::{Commit, Flaw, State};

pub(super) struct Changes {
    pub(super) servers: u16,
    pub(super) flaw: Option<Flaw>,
}

impl Model for Changes {
    type Agent = Commit;

    fn agents(&self) -> u32 {
        self.servers.into()
    }

    fn make(&self, peer: Peer) -> Commit {
        Commit::new(u16::try_from(peer.0).expect("the server count fits in u16"), self.servers, self.flaw)
    }

    fn route(&self, _: Peer, _: &str) -> Vec<(Peer, Port)> {
        Vec::new()
    }

    fn commands(&self) -> Vec<(Peer, String)> {
        ["add a url", "add b longer"].map(|line| (Peer(0), line.to_owned())).into()
    }

    /// Exploration starts after all servers have formed a group with server 0 as coordinator.
    fn begins_idle(&self) -> bool {
        true
    }

    /// A server handles no events during a log write, so slow disks would add no interleavings.
    fn has_slow_disks(&self) -> bool {
        false
    }

    /// A later state must have all songs of an earlier one, since this model deletes none.
    fn check(&self, servers: &[Option<&Commit>]) -> Result<(), String> {
        let running = || (0..).zip(servers).filter_map(|(id, server)| Some((id, (*server)?)));
        let states = || running().filter_map(|(id, server)| Some((id, server.logged()?)));
        let version = |state: &State| (state.term, state.number);
        for (id, state) in states() {
            for song in state.playlist.keys() {
                let lacks = |(_, other): &(u32, &State)| {
                    version(other) >= version(state) && !other.playlist.contains_key(song)
                };
                if let Some((other, _)) = states().find(lacks) {
                    return Err(format!(
                        "server {id} has committed {song}, and server {other} has aborted it"
                    ));
                }
                let refuses = |server: &Commit| server.refused().is_some_and(|change| change.song == *song);
                if let Some((other, _)) = running().find(|(_, server)| refuses(server)) {
                    return Err(format!("server {id} has committed {song}, but server {other} voted no"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ovid_sim::{Exploration, Fault, Plan, Scenario, explore};

    use super::*;
    use crate::commit::sim::CommitScenario;

    fn explored(servers: u16, flaw: Option<Flaw>, faults: &[Fault], depth: u32) -> Exploration {
        let faults = faults.iter().copied().collect();
        let plan = Plan { servers: servers.into(), faults, ..CommitScenario.default_plan() };
        explore(&Changes { servers, flaw }, &plan, depth)
    }

    #[test]
    fn servers_agree_in_every_interleaving() {
        let found = explored(3, None, &[], 100);
        assert!(found.complete && found.violation.is_none(), "{found:?}");
        let found = explored(2, None, &[Fault::Crash], 9);
        assert!(found.violation.is_none() && found.depth == 9 && found.states > 1_000, "{found:?}");
    }

    #[test]
    fn exploration_finds_the_shortest_counterexamples() {
        let crash = &[Fault::Crash][..];
        // The coordinator crashes after committing, before the other server learns the decision.
        for (servers, flaw, faults, events) in [
            (2, Flaw::TwoPhases, crash, 6),
            (2, Flaw::RecoversAlone, crash, 5),
            (3, Flaw::IgnoresNo, &[], 20),
        ] {
            let path =
                explored(servers, Some(flaw), faults, events).violation.expect("the bug causes a violation");
            assert_eq!(path.steps.len(), events as usize, "{flaw:?}: {:?}", path.steps);
        }
    }
}
