//! The checker for the mail that relays have accepted.

use std::ops::Bound::Unbounded;

use ovid_agent::Peer;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_sim::{Checker, World};

use super::followers::followers;
use crate::groups::message::{GroupId, MessageId};
use crate::groups::node::{Delivery, NodeEvent};
use crate::groups::person::PersonId;
use crate::groups::policy::{AHEAD_MS_MAX, Change, PolicyChange, Role};
use crate::sim::journal::{Entry, Journal, Reader};
use crate::sim::{HasHerd, RELAYS};

/// Checks that the recipients read every message that was reported as held, and that every member learns of a
/// removal that is on a relay's disk. Nothing that the author does afterwards is an excuse. A relay that
/// loses its disk is one, and so is a recipient who deletes the group.
pub(in crate::sim) struct Held {
    journal: Reader,
    ids: Vec<PersonId>,
    /// The users' messages, by text, because a message gets a new id after a clock correction.
    messages: SortedMap<(GroupId, String), Written>,
    /// The time of each removal that a relay has stored, by group, author and removed user.
    removals: SortedMap<(GroupId, PersonId, PersonId), u64>,
    /// The users who were muted or removed at some point. Their messages may be rejected, and they may lack
    /// keys.
    restricted: SortedSet<(GroupId, PersonId)>,
    /// The users who have left a private group at some point. They may lack keys.
    leavers: SortedSet<(GroupId, PersonId)>,
}

struct Written {
    by: Peer,
    id: MessageId,
    time_ms: u64,
    /// The recipients at the time at which the message was first reported as held.
    promised: Option<Vec<PersonId>>,
    /// The users who have read the message, or have lost the group since it was written.
    excused: SortedSet<PersonId>,
}

impl Held {
    pub(in crate::sim) fn new(journal: Journal, ids: Vec<PersonId>) -> Self {
        let (messages, removals, restricted, leavers) = Default::default();
        Self { journal: Reader::new(journal), ids, messages, removals, restricted, leavers }
    }

    fn excuse(&mut self, peer: Peer, only: Option<GroupId>) {
        for (_, message) in self.messages.iter_mut().filter(|(key, _)| only.is_none_or(|id| id == key.0)) {
            message.excused.insert(self.ids[peer.index()]);
        }
    }

    fn note_promises<A: HasHerd>(&mut self, world: &World<A>) {
        for ((group, _), message) in self.messages.iter_mut().filter(|(_, it)| it.promised.is_none()) {
            let Some(node) = world.agent(message.by).map(|agent| agent.herd().node()) else { continue };
            if node.delivery(*group, message.id) == Some(Delivery::Held) {
                message.promised = Some(node.members(*group).iter().map(|member| member.person).collect());
            }
        }
        for (id, followers) in followers(world) {
            let group = followers[0].1.follower().group();
            let relays =
                (0..RELAYS).filter_map(|peer| world.agent(Peer(peer))).filter(|_| group.is_private());
            for relay in relays.map(|agent| agent.herd().node()) {
                for setting in relay.relayed_settings(group) {
                    if let PolicyChange::Removed { person, yes: true } = setting.ruling
                        && setting.time_ms <= relay.at(world.now()).unix_ms + AHEAD_MS_MAX
                    {
                        self.removals.insert((id, setting.author, person), setting.time_ms);
                    }
                }
            }
        }
    }
}

impl<A: HasHerd> Checker<A> for Held {
    fn name(&self) -> &'static str {
        "held"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        let mut is_due = false;
        for entry in self.journal.new_entries() {
            match entry {
                Entry::Event(by, NodeEvent::Message { group, message, content, writer }) => {
                    let key = (group, content.text);
                    if writer.is_some() {
                        let written = Written {
                            by,
                            id: message.id,
                            time_ms: message.time_ms,
                            promised: None,
                            excused: [].into(),
                        };
                        self.messages.insert(key.clone(), written);
                    }
                    if let Some(message) = self.messages.get_mut(&key) {
                        message.excused.insert(self.ids[by.index()]);
                    }
                }
                Entry::Event(peer, NodeEvent::Unfollowed { group, .. }) => self.excuse(peer, Some(group)),
                Entry::Event(
                    _,
                    NodeEvent::Charter {
                        group,
                        change: Change::Removed { person, .. } | Change::Muted { person, .. },
                    },
                ) => _ = self.restricted.insert((group, person)),
                Entry::Event(
                    _,
                    NodeEvent::Charter { group, change: Change::Member { person, yes: false } },
                ) => {
                    self.leavers.insert((group, person));
                }
                Entry::DiskLost(peer) if peer.0 < RELAYS => {
                    (self.messages, self.removals) = Default::default();
                }
                Entry::DiskLost(peer) => self.excuse(peer, None),
                Entry::Command(_) => is_due = true,
                _ => {}
            }
        }
        if is_due {
            self.note_promises(world);
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        for (peer, agent) in world.peers().filter_map(|peer| Some((peer, world.agent(peer)?))) {
            let (node, me) = (agent.herd().node(), self.ids[peer.index()]);
            for ((id, text), Written { id: message, time_ms, promised, excused, .. }) in &self.messages {
                let people = [me, message.stream.author];
                let is_due = promised.as_ref().is_some_and(|to| to.contains(&me))
                    && !excused.contains(&me)
                    && !self.leavers.contains(&(*id, me))
                    && !people.iter().any(|person| self.restricted.contains(&(*id, *person)));
                let is_missing = || match node.group(*id) {
                    Some(group) => {
                        let (policy, author) = (group.follower().policy(), message.stream.author);
                        // A copy of the author's folder may have written after the author left.
                        policy.could_write(author, *time_ms)
                            && policy.role(me) != Role::Outsider
                            && policy.listed_role(author) != Role::Outsider
                            && !group.messages(Unbounded, Unbounded).any(|(_, it)| it.text == *text)
                    }
                    // A direct message must open its conversation.
                    None => !super::Privacy::is_for_group(text),
                };
                if is_due && is_missing() {
                    return Err(format!("node {peer} cannot read {text:?}, which was reported as held"));
                }
            }
            for (&(id, author, person), &time_ms) in &self.removals {
                let Some(group) = node.group(id).filter(|it| it.role(me) != Role::Outsider) else { continue };
                // The removal may have been undone since, but only by a later setting or a dismissal.
                let is_known = group.follower().policy().all_settings().any(|it| {
                    matches!(it.ruling, PolicyChange::Removed { person: other, .. } if other == person)
                        && it.time_ms >= time_ms
                });
                if !is_known
                    && matches!(
                        group.follower().policy().listed_role(author),
                        Role::Founder | Role::Moderator
                    )
                {
                    return Err(format!("node {peer} lacks the removal of {person:?}, which a relay stored"));
                }
            }
        }
        Ok(())
    }
}
