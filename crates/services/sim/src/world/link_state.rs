//! The link lifecycle: connecting, going down, and the faults that delay messages on a link.

use std::time::Duration;

use ovid_agent::{Epoch, Input, Peer, Port, Why};
use ovid_trace::What;

use super::links::{LaneId, LinkId};
use super::{Agent, Event, Held, PartitionId, World, mark};
use crate::{Carrier, FailureModel};

/// The state of a link at one of its ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkState {
    /// The agent at the other end.
    pub peer: Peer,
    /// The epoch, which increases each time the link comes up.
    pub epoch: Epoch,
    /// Whether this end considers the link up.
    pub up: bool,
}

impl<A: Agent> World<A> {
    /// Adds a persistent link between two agents. It connects after a short delay, and reconnects whenever it
    /// goes down, until [`World::unlink`] removes it. Has no effect if the link exists or the carrier is
    /// `datagram`.
    pub fn link(&mut self, one: Peer, other: Peer) {
        if self.settings.carrier == Carrier::Stream
            && let Some(link) = self.links.add(one, other, true)
        {
            self.connect(link);
        }
    }

    /// Links every pair of agents. Each agent also gets a route `name` that leads to `port` on all other
    /// agents.
    pub fn mesh(&mut self, name: &str, port: Port) {
        let peers: Vec<Peer> = self.peers().collect();
        for &peer in &peers {
            let others: Vec<(Peer, Port)> =
                peers.iter().filter(|&&other| other != peer).map(|&other| (other, port)).collect();
            for &(other, _) in &others {
                self.link(peer, other);
            }
            self.route(peer, name, &others);
        }
    }

    /// Closes and removes a link, and notifies both ends. Has no effect if there is no link.
    pub fn unlink(&mut self, one: Peer, other: Peer) {
        let Some(id) = self.links.find(one, other) else { return };
        self.links.get_mut(id).persistent = false;
        self.take_down(id, Why::Closed);
    }

    /// The links of an agent, sorted by peer.
    pub fn links_of(&self, peer: Peer) -> impl Iterator<Item = LinkState> {
        self.links.of(peer).iter().map(move |&(other, id)| {
            let link = self.links.get(id);
            LinkState { peer: other, epoch: link.epoch, up: link.up[link.end(peer)] }
        })
    }

    /// Breaks a link. Messages in flight are lost, both ends are notified immediately, and a persistent link
    /// reconnects after a short delay. Returns whether the link was up.
    pub fn break_link(&mut self, one: Peer, other: Peer) -> bool {
        let Some(id) = self.links.find(one, other).filter(|&id| self.links.get(id).is_up()) else {
            return false;
        };
        self.take_down(id, Why::Broken);
        true
    }

    /// Stalls a link, so that nothing arrives in either direction for `duration`. Returns whether the link
    /// exists.
    pub fn stall(&mut self, one: Peer, other: Peer, duration: Duration) -> bool {
        let Some(id) = self.links.find(one, other) else { return false };
        self.digest(mark::STALL, one, u64::from(other.0));
        let until = self.now + duration;
        let link = self.links.get_mut(id);
        link.stalled_until = link.stalled_until.max(until);
        true
    }

    /// Starts a one-way partition that blocks traffic from the agents in `from` to the agents in `to`.
    /// Messages on links are delayed, and datagrams are lost.
    pub fn partition_one_way(&mut self, from: &[Peer], to: &[Peer]) -> PartitionId {
        let id = self.partitions.begin(from, to);
        self.record_partition(id, from, to);
        id
    }

    /// Starts a partition between `one` and `other`. Returns one id per direction.
    pub fn partition(&mut self, one: &[Peer], other: &[Peer]) -> [PartitionId; 2] {
        [self.partition_one_way(one, other), self.partition_one_way(other, one)]
    }

    fn record_partition(&mut self, id: PartitionId, from: &[Peer], to: &[Peer]) {
        let Some(&first) = from.first().or(to.first()) else { return };
        for &peer in from.iter().chain(to) {
            self.digest(mark::PARTITION, peer, id.0);
        }
        self.trace_event(first, |world| {
            let names = |peers: &[Peer]| peers.iter().map(|&peer| world.name_of(peer)).collect();
            What::Partition { id: id.0, from: names(from), to: names(to) }
        });
    }

    /// Heals a partition. Delayed messages arrive, and links reconnect.
    pub fn heal(&mut self, id: PartitionId) {
        if !self.partitions.end(id) || self.nodes.is_empty() {
            return;
        }
        self.digest(mark::HEAL, Peer(0), id.0);
        self.trace_event(Peer(0), |_| What::Heal { id: id.0 });
        for link in self.links.ids() {
            // An agent that detected a dead peer earlier in this loop may have closed this link.
            if !self.links.exists(link) {
                continue;
            }
            for from_end in [0, 1] {
                self.schedule(LaneId { link, from_end });
            }
            self.detect_dead_end(link);
            if self.links.exists(link) {
                self.connect(link);
            }
        }
        self.resume_connections();
    }

    /// Starts connecting if the link is needed, no attempt is in progress, and both ends are able to connect.
    pub(super) fn connect(&mut self, id: LinkId) {
        let link = self.links.get(id);
        let needed = (link.persistent || link.is_requested()) && !link.is_up() && link.closing_end.is_none();
        if needed && !link.connecting && self.can_connect(id) {
            self.begin_to_connect(id);
        }
    }

    /// Schedules a connection attempt. Its outcome is decided when the event fires.
    pub(super) fn begin_to_connect(&mut self, id: LinkId) {
        let after = self.settings.connecting.draw(&mut self.network);
        let link = self.links.get_mut(id);
        link.connecting = true;
        let generation = link.generation;
        self.push(self.now + after, Event::Connect { link: id, generation });
    }

    /// Whether both ends are running and can reach each other. If not, the link tries to connect again when
    /// the fault ends.
    fn can_connect(&self, id: LinkId) -> bool {
        let [low, high] = self.links.get(id).ends;
        let runs = |peer: Peer| self.node(peer).agent.is_some() && !self.node(peer).paused;
        let reachable = !self.partitions.between(low, high) && !self.partitions.between(high, low);
        runs(low) && runs(high) && reachable
    }

    pub(super) fn connect_due(&mut self, id: LinkId, generation: u32) {
        let Some(link) = self.links.current(id, generation) else { return };
        let (ends, persistent, epoch) = (link.ends, link.persistent, Epoch(link.epoch.0 + 1));
        let needed = persistent || link.is_requested();
        if !needed || !self.can_connect(id) {
            self.links.get_mut(id).connecting = false;
            return self.connecting_failed(id);
        }
        // If one end has not yet detected its peer's crash, it is notified now, because the new connection
        // replaces the old one. That agent may react by closing the link or by requesting it again. A new
        // request is satisfied by this connection attempt.
        let generation = self.cut(id, Why::Broken);
        for peer in ends {
            self.start(peer);
        }
        if self.links.current(id, generation).is_none() {
            return;
        }
        let epoch = if persistent { epoch } else { self.links.next_epoch() };
        let link = self.links.get_mut(id);
        link.epoch = epoch;
        link.up = [true, true];
        link.connecting = false;
        link.requested = [false, false];
        for (peer, other) in [(ends[0], ends[1]), (ends[1], ends[0])] {
            self.digest(mark::UP, peer, u64::from(other.0));
            self.trace_event(peer, |world| What::Up {
                peer: world.name_of(other),
                link: world.link_name(peer, other),
            });
            self.apply_input(peer, Input::LinkUp { peer: other, epoch });
        }
    }

    /// Takes a link down at both ends, losing the messages in flight. Reconnects if the link is still needed.
    pub(super) fn take_down(&mut self, id: LinkId, why: Why) {
        self.links.get_mut(id).connecting = false;
        let generation = self.cut(id, why);
        self.after_down(id, generation);
    }

    /// Drops the messages in flight and notifies each end that considers the link up. Returns the link's new
    /// generation. The notified agents may already have requested the link again.
    fn cut(&mut self, id: LinkId, why: Why) -> u32 {
        let generation = self.links.invalidate_events(id);
        for from_end in [0, 1] {
            self.drop_lane(LaneId { link: id, from_end }, "the link went down");
        }
        let link = self.links.get_mut(id);
        let (ends, epoch, was_up) = (link.ends, link.epoch, link.up);
        link.up = [false, false];
        link.closing_end = None;
        link.stalled_until = self.now;
        for end in [0, 1] {
            if was_up[end] {
                self.notify_link_down(ends[end], ends[1 - end], epoch, why);
            }
        }
        generation
    }

    /// Reconnects a link that is down at both ends, or removes it if it is no longer needed.
    pub(super) fn after_down(&mut self, id: LinkId, generation: u32) {
        let Some(link) = self.links.current(id, generation) else { return };
        if link.persistent {
            self.connect(id);
        } else if !link.is_requested() {
            self.links.remove(id);
        } else if !link.connecting {
            self.begin_to_connect(id);
        }
    }

    /// Drops the messages in flight in one direction.
    pub(super) fn drop_lane(&mut self, lane: LaneId, why: &'static str) {
        let mut chain = std::mem::take(&mut self.links.get_mut(lane.link).lanes[lane.from_end].chain);
        while let Some(flight) = self.flights.pop(&mut chain) {
            self.record_drop(flight.from, flight.to, flight.id, why);
        }
    }

    pub(super) fn notify_link_down(&mut self, peer: Peer, other: Peer, epoch: Epoch, why: Why) {
        self.digest(mark::DOWN, peer, u64::from(other.0));
        self.trace_event(peer, |world| What::Down {
            peer: world.name_of(other),
            link: world.name_of_epoch(peer, other, epoch),
            why: why.to_string(),
        });
        let node = self.node_mut(peer);
        if node.paused {
            node.held.push(Held::LinkDown { peer: other, epoch, why });
        } else {
            self.apply_input(peer, Input::LinkDown { peer: other, epoch, why });
        }
    }

    /// Handles the crash of one end of a link. The failure model decides whether the other end finds out now
    /// (`rst`) or only when it next sends (`send`).
    pub(super) fn end_died(&mut self, id: LinkId, dead: Peer) {
        let model = self.settings.failure_model;
        let link = self.links.get_mut(id);
        let dead_end = link.end(dead);
        link.up[dead_end] = false;
        link.requested[dead_end] = false;
        if link.persistent {
            link.connecting = false;
        }
        if link.closed_by(dead_end) && model == FailureModel::Rst {
            // The dead end had already begun a graceful close, but the connection reset arrives first.
            link.closing_end = None;
        }
        self.drop_lane(LaneId { link: id, from_end: 1 - dead_end }, "the receiver crashed");
        if self.links.get(id).is_down() {
            self.end_down(id);
        } else {
            self.detect_dead_end(id);
        }
    }

    /// Called when both ends of a link have come to consider it down.
    pub(super) fn end_down(&mut self, id: LinkId) {
        let link = self.links.get_mut(id);
        if link.connecting && link.is_requested() {
            // The connecting end finds out when its attempt completes.
            return;
        }
        link.connecting = false;
        self.take_down(id, Why::Broken);
    }

    /// Under the `rst` failure model, if one end of the link is dead, notifies the other end immediately,
    /// unless a partition separates them.
    fn detect_dead_end(&mut self, id: LinkId) {
        let link = self.links.get(id);
        let both_live = link.is_up() || link.closing_end.is_some();
        if both_live || link.is_down() || self.settings.failure_model == FailureModel::Send {
            return;
        }
        let live_end = usize::from(link.up[1]);
        if !self.partitions.between(link.ends[1 - live_end], link.ends[live_end]) {
            self.take_down(id, Why::Broken);
        }
    }

    pub(super) fn full(&mut self, id: LinkId, generation: u32) {
        if self.links.current(id, generation).is_some() {
            self.take_down(id, Why::QueueFull);
        }
    }

    pub(super) fn noticed(&mut self, id: LinkId, generation: u32) {
        let Some(link) = self.links.current(id, generation) else { return };
        if !link.is_up() && !link.is_down() {
            self.take_down(id, Why::Broken);
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::time::Time;
    use ovid_agent::{Outbox, Session, Text};

    use super::*;
    use crate::Settings;

    /// Forwards each command to the other agents, and counts the messages that it receives.
    #[derive(Default)]
    struct Herald(u32);

    impl Agent for Herald {
        type Msg = Text;

        fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
            match input {
                Input::Commands { commands } => commands.obey(out, |line, out| {
                    out.send("others", Text(line.to_owned()));
                    None
                }),
                Input::Message { .. } => self.0 += 1,
                _ => {}
            }
        }
    }

    #[test]
    fn in_a_mesh_every_agent_reaches_every_other() {
        for carrier in [Carrier::Stream, Carrier::Datagram] {
            let mut world = World::new(Settings::new(1, carrier));
            let peers: Vec<Peer> = (0..4).map(|_| world.add(Herald::default())).collect();
            world.mesh("others", Port(1));
            world.run_until(Time::since_start(Duration::from_secs(1)));
            for &peer in &peers {
                world.command(peer, Session(0), "hear, hear");
            }
            world.run_until(Time::since_start(Duration::from_secs(2)));
            for &peer in &peers {
                assert_eq!(world.agent(peer).map(|herald| herald.0), Some(3), "{carrier:?}");
            }
        }
    }
}
