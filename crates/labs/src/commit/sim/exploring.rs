//! All orders of events while the coordinator asks for two changes, the second of which it refuses itself.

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
        Commit::new(u16::try_from(peer.0).expect("few servers"), self.servers, self.flaw)
    }

    fn route(&self, _: Peer, _: &str) -> Vec<(Peer, Port)> {
        Vec::new()
    }

    fn commands(&self) -> Vec<(Peer, String)> {
        ["add a url", "add b longer"].map(|line| (Peer(0), line.to_owned())).into()
    }

    /// All servers form a group first, which server 0 coordinates.
    fn begins_idle(&self) -> bool {
        true
    }

    /// A server does nothing else while it writes its log.
    fn has_slow_disks(&self) -> bool {
        false
    }

    /// Of two states the later one has all songs of the other one, as none is deleted.
    fn check(&self, servers: &[Option<&Commit>]) -> Result<(), String> {
        let running = || (0..).zip(servers).filter_map(|(id, server)| Some((id, (*server)?)));
        let states = || running().filter_map(|(id, server)| Some((id, server.logged()?)));
        let age = |state: &State| (state.term, state.number);
        for (id, state) in states() {
            for song in state.playlist.keys() {
                let lacks = |(_, other): &(u32, &State)| {
                    age(other) >= age(state) && !other.playlist.contains_key(song)
                };
                if let Some((other, _)) = states().find(lacks) {
                    return Err(format!(
                        "server {id} has committed {song}, and server {other} has aborted it"
                    ));
                }
                let refuses = |server: &Commit| server.refused().is_some_and(|change| change.song == *song);
                if let Some((other, _)) = running().find(|(_, server)| refuses(server)) {
                    return Err(format!(
                        "server {id} has committed {song}, which server {other} has refused"
                    ));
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
    fn all_decide_the_same_in_every_order_of_events() {
        let found = explored(3, None, &[], 100);
        assert!(found.complete && found.violation.is_none(), "{found:?}");
        let found = explored(2, None, &[Fault::Crash], 9);
        assert!(found.violation.is_none() && found.depth == 9 && found.states > 1_000, "{found:?}");
    }

    #[test]
    fn the_shortest_ways_to_different_decisions_are_found() {
        let crash = &[Fault::Crash][..];
        // The coordinator crashes when it has committed, before the other server knows it.
        for (servers, flaw, faults, events) in [
            (2, Flaw::TwoPhases, crash, 6),
            (2, Flaw::RecoversAlone, crash, 5),
            (3, Flaw::IgnoresNo, &[], 20),
        ] {
            let path = explored(servers, Some(flaw), faults, events).violation.expect("it breaks the rule");
            assert_eq!(path.steps.len(), events as usize, "{flaw:?}: {:?}", path.steps);
        }
    }
}
