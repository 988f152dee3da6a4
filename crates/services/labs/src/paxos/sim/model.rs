//! Explores all interleavings in which two servers compete for the first slot.

use ovid_agent::{Peer, Port};
use ovid_sim::Model;

use crate::paxos::{Flaw, Paxos};

/// The model: servers 0 and 1 each receive one message.
pub(super) struct CompetingLeaders {
    pub(super) servers: u32,
    pub(super) flaw: Option<Flaw>,
}

impl Model for CompetingLeaders {
    type Agent = Paxos;

    fn agents(&self) -> u32 {
        self.servers
    }

    fn make(&self, peer: Peer) -> Paxos {
        Paxos::new(peer.0, self.servers, self.flaw)
    }

    fn route(&self, _: Peer, name: &str) -> Vec<(Peer, Port)> {
        let server = name.strip_prefix("server-").and_then(|number| number.parse().ok());
        server.map(|server| (Peer(server), Port(1))).into_iter().collect()
    }

    fn commands(&self) -> Vec<(Peer, String)> {
        let commands =
            (0..self.servers.min(2)).map(|server| (Peer(server), format!("msg {server} m{server}")));
        commands.collect()
    }

    /// Timeouts only retransmit requests and poll for missed decisions, so they are not explored.
    fn has_timeouts(&self) -> bool {
        false
    }

    /// An acceptor acts on a request only once it is durable, so slow disks would add no interleavings.
    fn has_slow_disks(&self) -> bool {
        false
    }

    fn check(&self, servers: &[Option<&Paxos>]) -> Result<(), String> {
        let running = || (0..).zip(servers).filter_map(|(id, server)| Some((id, (*server)?)));
        for (id, server) in running() {
            for (other_id, other) in running().skip_while(|(other, _)| *other <= id) {
                for (slot, value) in &server.decisions {
                    if let Some(found) = other.decisions.get(slot).filter(|found| *found != value) {
                        return Err(format!(
                            "slot {slot} has {value:?} at server {id}, and {found:?} at server {other_id}"
                        ));
                    }
                }
                if server.log.iter().zip(&other.log).any(|(one, other)| one != other) {
                    let (log, other) = (&server.log, &other.log);
                    return Err(format!("server {id} shows {log:?}, and server {other_id} shows {other:?}"));
                }
            }
            let is_repeated = |(index, chat)| server.log[..index].contains(chat);
            if server.log.iter().enumerate().any(is_repeated) {
                return Err(format!("server {id} shows a message twice: {:?}", server.log));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ovid_sim::{Exploration, Plan, Scenario, explore};

    use super::*;
    use crate::paxos::sim::PaxosScenario;

    fn explored(flaw: Option<Flaw>, depth: u32) -> Exploration {
        let plan = Plan { servers: 3, faults: [].into(), ..PaxosScenario.default_plan() };
        explore(&CompetingLeaders { servers: 3, flaw }, &plan, depth)
    }

    #[test]
    fn competing_leaders_agree_in_every_interleaving() {
        let found = explored(None, 12);
        assert!(found.violation.is_none() && found.depth == 12 && found.states > 1_000, "{found:?}");
    }

    #[test]
    fn exploration_finds_the_shortest_counterexamples() {
        // `events` is the length of the counterexample. An event is a command or a message between servers.
        // In the counterexample for `Careless`, the leader collects promises from a majority in which one
        // server has accepted nothing.
        for (flaw, events) in [(Flaw::Minority, 2), (Flaw::Careless, 10), (Flaw::Hasty, 12)] {
            let path = explored(Some(flaw), events).violation.expect("two servers show different messages");
            assert_eq!(path.steps.len(), events as usize, "{flaw:?}: {:?}", path.steps);
        }
    }
}
