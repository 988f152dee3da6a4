//! Crashes, restarts and pauses of agents.

use ovid_agent::{Input, Peer};
use ovid_trace::What;

use super::links::LinkId;
use super::{Agent, Event, Held, World, mark};

impl<A: Agent> World<A> {
    /// Crashes an agent. Its in-memory state and its unsynced data are lost. Has no effect if the agent is
    /// already down.
    pub fn crash(&mut self, peer: Peer) {
        let node = self.node_mut(peer);
        if node.agent.take().is_none() {
            return;
        }
        node.started = false;
        node.paused = false;
        node.incarnation += 1;
        let held = std::mem::take(&mut node.held);
        self.drop_held(held);
        self.disarm(peer);
        self.happened.crashed.push(peer);
        self.happened.touched.push(peer);
        self.digest(mark::CRASH, peer, 0);
        self.trace_event(peer, |_| What::Crash);
        self.record_end(peer);
        self.crash_disk(peer);
        self.crash_worker(peer);
        self.crash_outside(peer);
        // Copy the list of links, because the agents that learn of the crash may open and close links during
        // the loop.
        let links: Vec<LinkId> = self.links.of(peer).iter().map(|&(_, link)| link).collect();
        for link in links {
            if self.links.exists(link) && self.links.get(link).ends.contains(&peer) {
                self.end_died(link, peer);
            }
        }
    }

    /// Stops an agent as SIGTERM stops a server: the agent receives [`Input::Stopping`], and then crashes. A
    /// paused agent only crashes.
    pub fn stop(&mut self, peer: Peer) {
        let node = self.node(peer);
        if node.started && !node.paused {
            self.apply_input(peer, Input::Stopping);
        }
        self.crash(peer);
    }

    /// Restarts a crashed agent with the new instance `agent`. The agent first receives the records on its
    /// disk, then starts, and then its links reconnect.
    ///
    /// # Panics
    /// If the agent has not crashed.
    pub fn restart(&mut self, peer: Peer, agent: A) {
        let node = self.node_mut(peer);
        assert!(node.agent.is_none(), "agent {peer} has not crashed, so it cannot restart");
        node.agent = Some(agent);
        // Record the start in the trace first, so that the log replay is shown after the restart.
        self.trace_event(peer, |_| What::Start);
        self.replay_disk(peer);
        self.begin(peer);
        self.connect_all_of(peer);
    }

    /// Pauses an agent, deferring its inputs until it resumes. Has no effect if the agent is down.
    pub fn pause(&mut self, peer: Peer) {
        let node = self.node_mut(peer);
        if node.agent.is_none() || node.paused {
            return;
        }
        node.paused = true;
        self.digest(mark::PAUSE, peer, 0);
        self.trace_event(peer, |_| What::Pause);
    }

    /// Resumes a paused agent. Has no effect if the agent is not paused.
    pub fn resume(&mut self, peer: Peer) {
        let node = self.node_mut(peer);
        if !node.paused {
            return;
        }
        node.paused = false;
        self.digest(mark::RESUME, peer, 0);
        self.trace_event(peer, |_| What::Resume);
        self.catch_up(peer);
        self.schedule_lanes_of(peer);
        self.resume_connections();
        self.connect_all_of(peer);
    }

    /// Drops the messages that were deferred for an agent that has now crashed.
    fn drop_held(&mut self, held: Vec<Held>) {
        for held in held {
            match held {
                Held::Event(Event::Datagram { slot } | Event::Loopback { slot, .. }) => {
                    let flight = self.flights.remove(slot);
                    self.record_drop(flight.from, flight.to, flight.id, "the receiver crashed");
                }
                Held::Event(Event::NetworkDatagram { datagram }) => self.drop_network_datagram(datagram),
                _ => {}
            }
        }
    }

    fn connect_all_of(&mut self, peer: Peer) {
        for position in 0..self.links.of(peer).len() {
            let (_, link) = self.links.of(peer)[position];
            self.connect(link);
        }
    }
}
