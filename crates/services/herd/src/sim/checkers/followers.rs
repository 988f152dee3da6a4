//! The checkers of the final state of each group's followers (the nodes that follow it).

use std::ops::Bound::Unbounded;
use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_sim::{Checker, World};

use super::removal;
use crate::groups::console::Answer;
use crate::groups::group::Access;
use crate::groups::message::{GroupId, MessageId};
use crate::groups::node::{Group, Node, NodeEvent};
use crate::groups::person::PersonId;
use crate::sim::HasHerd;
use crate::sim::journal::{Entry, Journal, Reader};

/// The nodes that follow a group.
pub(super) type Followers<'w> = Vec<(Peer, &'w Group)>;

/// All groups with the nodes that follow them.
pub(super) fn followers<A: HasHerd>(world: &World<A>) -> SortedMap<GroupId, Followers<'_>> {
    let mut groups: SortedMap<GroupId, Followers<'_>> = SortedMap::new();
    for peer in world.peers() {
        let node = world.agent(peer).map(|agent| agent.herd().node());
        for (id, group) in node.into_iter().flat_map(Node::groups) {
            groups.entry(id).or_default().push((peer, group));
        }
    }
    groups
}

/// Checks that, soon after the last fault, every follower has every message that any follower has, and still
/// has its own acknowledged messages.
pub(in crate::sim) struct Kept {
    journal: Reader,
    /// The texts of acknowledged messages. Messages are tracked by text, because a message gets a new id
    /// after a clock correction.
    answered: SortedMap<(Peer, GroupId), SortedSet<String>>,
    healed_at: Option<Time>,
    /// The time at which each node started following each group. If a node joins a direct conversation after
    /// the last fault, its time limit starts only then.
    followed_at: SortedMap<(Peer, GroupId), Time>,
    /// The violation that remained when the time limit expired.
    late: Option<String>,
}

/// The time limit for convergence after the last fault.
const LIMIT: Duration = Duration::from_secs(60);

impl Kept {
    pub(in crate::sim) fn new(journal: Journal) -> Self {
        let (answered, followed_at) = (SortedMap::new(), SortedMap::new());
        Self { journal: Reader::new(journal), answered, healed_at: None, followed_at, late: None }
    }

    /// Looks for a follower that lacks a message.
    fn find<A: HasHerd>(&self, world: &World<A>) -> Result<(), (Peer, GroupId, String)> {
        for (id, followers) in followers(world) {
            let all: SortedMap<MessageId, Peer> =
                followers.iter().flat_map(|(peer, group)| shown(group).map(|id| (id, *peer))).collect();
            for (peer, group) in &followers {
                let (node, label) = (world.agent(*peer).expect("it has groups").herd().node(), group.label());
                let unix_ms = node.at(world.now()).unix_ms;
                let may_write = |author: PersonId| group.follower().policy().may_write(author, unix_ms);
                let has: SortedSet<MessageId> = shown(group).collect();
                let mut missing =
                    all.iter().filter(|(id, _)| may_write(id.stream.author) && !has.contains(id));
                if let Some((missing, by)) = missing.next() {
                    let what =
                        format!("node {peer} does not show {missing} in {label:?}, but node {by} does");
                    return Err((*peer, id, what));
                }
                let answered = self.answered.get(&(*peer, id));
                let Some(answered) = answered.filter(|_| may_write(node.me().identity.id())) else {
                    continue;
                };
                let texts = group.messages(Unbounded, Unbounded).map(|(_, content)| content.text);
                let texts: SortedSet<String> = texts.collect();
                if let Some(lost) = answered.difference(&texts).next() {
                    let what = format!("node {peer} does not show its own message {lost:?} in {label:?}");
                    return Err((*peer, id, what));
                }
            }
        }
        Ok(())
    }
}

fn shown(group: &Group) -> impl Iterator<Item = MessageId> {
    group.follower().history().range(Unbounded, Unbounded).map(|message| message.id)
}

impl<A: HasHerd> Checker<A> for Kept {
    fn name(&self) -> &'static str {
        "kept"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        // Message ids are unique only within a group, and a response does not name the group. Match each
        // response against the messages of the same step, which works because the response immediately
        // follows its message.
        let mut written = Vec::new();
        for entry in self.journal.new_entries() {
            match entry {
                Entry::Event(peer, NodeEvent::Message { group, message, content, writer: Some(_) }) => {
                    written.push((peer, group, message.id, content.text));
                }
                Entry::Event(peer, NodeEvent::Followed(group)) => {
                    self.followed_at.insert((peer, group), world.now());
                }
                Entry::Event(peer, NodeEvent::Unfollowed { group, .. }) => {
                    self.answered.remove(&(peer, group));
                }
                Entry::DiskLost(lost) => self.answered.retain(|(peer, _), _| *peer != lost),
                Entry::Event(_, event) => {
                    // All followers delete a removed user's messages, and readmitting the user does not
                    // restore them.
                    let Some((group, person)) = removal(&event) else { continue };
                    let is_theirs = |peer: Peer| {
                        let node = world.agent(peer).map(|agent| agent.herd().node());
                        node.is_some_and(|node| node.me().identity.id() == person)
                    };
                    self.answered.retain(|(peer, of), _| *of != group || !is_theirs(*peer));
                }
                Entry::Start(_) | Entry::Command(_) | Entry::Secret(_) => {}
            }
        }
        for answer in &world.happened().answers {
            let Ok(Answer::Done(name)) = serde_json::from_str(&answer.line) else { continue };
            let is_this = |(peer, _, id, _): &(Peer, GroupId, MessageId, String)| {
                *peer == answer.from && id.to_string() == name
            };
            if let Some(place) = written.iter().position(is_this) {
                let (peer, group, _, text) = written.remove(place);
                self.answered.entry((peer, group)).or_default().insert(text);
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        if let Some(late) = &self.late {
            return Err(late.clone());
        }
        let healed_at = *self.healed_at.get_or_insert(world.now());
        self.find(world).map_err(|(peer, group, what)| {
            let followed_at = self.followed_at.get(&(peer, group)).copied().unwrap_or_default();
            if healed_at.max(followed_at) + LIMIT < world.now() {
                self.late = Some(what.clone());
            }
            what
        })
    }
}

/// Checks that the recipient of a direct message follows the conversation, provided that the two users share
/// a group.
pub(in crate::sim) struct RecipientFollows;

impl<A: HasHerd> Checker<A> for RecipientFollows {
    fn name(&self) -> &'static str {
        "called"
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        let groups = followers(world);
        let have_common = |one: Peer, other: Peer| {
            groups.values().any(|followers| {
                let is_direct = matches!(followers[0].1.follower().group().access(), Access::Direct { .. });
                !is_direct && [one, other].iter().all(|peer| followers.iter().any(|(of, _)| of == peer))
            })
        };
        for followers in groups.values() {
            let [(peer, group)] = followers[..] else { continue };
            let me = |peer: Peer| world.agent(peer).map(|agent| agent.herd().node().me().identity.id());
            let Some(other) = me(peer).and_then(|me| group.other(me)) else { continue };
            let Some(other) = world.peers().find(|peer| me(*peer) == Some(other)) else { continue };
            if other != peer && !group.follower().history().is_empty() && have_common(peer, other) {
                return Err(format!("node {other} does not follow its conversation with node {peer}"));
            }
        }
        Ok(())
    }
}

/// Checks that all followers of a group have the same settings, and know who is online under which nickname.
pub(in crate::sim) struct Agree;

impl<A: HasHerd> Checker<A> for Agree {
    fn name(&self) -> &'static str {
        "agree"
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        for followers in followers(world).values() {
            let people = followers.iter().filter_map(|(peer, _)| {
                let me = world.agent(*peer)?.herd().node().me();
                Some((me.identity.id(), me.nick.clone()))
            });
            let people: SortedMap<PersonId, String> = people.collect();
            let settings = followers[0].1.follower().policy().fingerprint();
            for (peer, group) in followers {
                let (follower, label) = (group.follower(), group.label());
                if follower.policy().fingerprint() != settings {
                    let first = followers[0].0;
                    return Err(format!("nodes {first} and {peer} have different settings for {label:?}"));
                }
                let online = follower.people().online();
                let known: SortedMap<PersonId, String> =
                    online.map(|(id, person)| (id, person.nick.clone())).collect();
                if known != people {
                    let what = format!(
                        "{:?} in {label:?} instead of {:?}",
                        known.values().collect::<Vec<_>>(),
                        people.values().collect::<Vec<_>>()
                    );
                    return Err(format!("node {peer} sees the users {what}"));
                }
            }
        }
        Ok(())
    }
}
