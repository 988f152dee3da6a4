//! The checker for the delivery state of direct messages.

use std::ops::Bound::Unbounded;

use ovid_agent::sorted::SortedSet;
use ovid_sim::{Checker, World};

use super::followers::followers;
use crate::groups::message::{GroupId, MessageId};
use crate::groups::node::{Delivery, NodeEvent};
use crate::groups::person::PersonId;
use crate::sim::HasHerd;
use crate::sim::journal::{Entry, Journal, Reader};

pub(in crate::sim) struct Delivered {
    journal: Reader,
    ids: Vec<PersonId>,
    /// The messages that each user's node has shown.
    shown: SortedSet<(PersonId, GroupId, MessageId)>,
}

impl Delivered {
    pub(in crate::sim) fn new(journal: Journal, ids: Vec<PersonId>) -> Self {
        Self { journal: Reader::new(journal), ids, shown: SortedSet::new() }
    }

    /// Fails if a message is reported as delivered before its recipient has shown it. If `is_end` is set,
    /// also fails if a message is still undelivered.
    fn compare<A: HasHerd>(&self, world: &World<A>, is_end: bool) -> Result<(), String> {
        for (id, followers) in followers(world) {
            for (peer, group) in &followers {
                let Some(other) = group.other(self.ids[peer.index()]) else { continue };
                // A node confirms the messages of an ignored user without showing them.
                let mut nodes = followers.iter().filter_map(|(peer, _)| world.agent(*peer));
                if nodes.any(|agent| agent.herd().node().is_ignored(self.ids[peer.index()])) {
                    continue;
                }
                let node = world.agent(*peer).expect("it has groups").herd().node();
                for message in
                    group.follower().history().range(Unbounded, Unbounded).map(|message| message.id)
                {
                    let is_wrong = match node.delivery(id, message) {
                        Some(Delivery::Delivered { .. }) => !self.shown.contains(&(other, id, message)),
                        Some(_) => is_end && followers.len() == 2,
                        None => false,
                    };
                    if is_wrong {
                        return Err(format!(
                            "node {peer} reports {message} as {:?}",
                            node.delivery(id, message)
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}

impl<A: HasHerd> Checker<A> for Delivered {
    fn name(&self) -> &'static str {
        "delivered"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        let mut is_due = false;
        for entry in self.journal.new_entries() {
            match entry {
                Entry::Event(peer, NodeEvent::Message { group, message, .. }) => {
                    self.shown.insert((self.ids[peer.index()], group, message.id));
                }
                Entry::Command(line) => is_due |= line.starts_with("to "),
                _ => {}
            }
        }
        if is_due { self.compare(world, false) } else { Ok(()) }
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        self.compare(world, true)
    }
}
