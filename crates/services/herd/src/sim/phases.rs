//! Herd's liveness in each phase of the fault `restarts`: every running node writes to a public group, and
//! all running nodes show these messages.

use std::ops::Bound::Unbounded;

use ovid_agent::Peer;
use ovid_agent::sorted::SortedSet;
use ovid_sim::World;

use super::{HasHerd, People};

const GROUP: &str = "phases";
/// Above the sessions of the steps, which are their numbers.
const SESSION: u64 = 1 << 40;

impl<A: HasHerd + 'static> People<A> {
    pub(super) fn write_in_phase(&mut self, world: &mut World<A>) {
        for peer in world.peers() {
            self.run(world, peer, SESSION + 2 * self.phase, &format!("follow {GROUP}"));
            self.run(
                world,
                peer,
                SESSION + 2 * self.phase + 1,
                &format!("say {GROUP} {}", self.text_of(peer)),
            );
        }
    }

    pub(super) fn check_shown_in_phase(&self, world: &World<A>) -> Result<(), String> {
        let running = || world.peers().filter_map(|peer| Some((peer, world.agent(peer)?.herd().node())));
        for (peer, node) in running() {
            let group = node.find_group(GROUP).ok().and_then(|id| node.group(id));
            let messages = group.into_iter().flat_map(|group| group.messages(Unbounded, Unbounded));
            let texts: SortedSet<String> = messages.map(|(_, content)| content.text).collect();
            if let Some((author, _)) = running().find(|(author, _)| !texts.contains(&self.text_of(*author))) {
                return Err(format!("node {peer} does not show the message of node {author}"));
            }
        }
        Ok(())
    }

    fn text_of(&self, author: Peer) -> String {
        format!("p{}-{author}", self.phase)
    }
}
