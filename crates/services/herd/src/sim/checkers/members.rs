//! The checker for private groups.

use std::ops::Bound::Unbounded;

use ovid_agent::Peer;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_sim::{Checker, World};

use super::followers::followers;
use crate::groups::group::Access;
use crate::groups::message::{GroupId, MessageId};
use crate::groups::node::NodeEvent;
use crate::groups::person::PersonId;
use crate::groups::policy::{Change, Role};
use crate::sim::HasHerd;
use crate::sim::journal::{Entry, Journal, Reader, Secret};

/// Checks that the members of a private group, and nobody else, can read its messages. It considers every
/// text that a node can decrypt, not only the texts that the node shows.
pub(in crate::sim) struct Members {
    journal: Reader,
    ids: Vec<PersonId>,
    secrets: SortedMap<String, Secret>,
    /// The users whom some other user has ever considered a member. A user's own view does not count, because
    /// a user who joined with a closed invitation may wrongly believe they are a member.
    admitted: SortedSet<(GroupId, PersonId)>,
}

impl Members {
    pub(in crate::sim) fn new(journal: Journal, ids: Vec<PersonId>) -> Self {
        Self { journal: Reader::new(journal), ids, secrets: SortedMap::new(), admitted: SortedSet::new() }
    }

    /// Fails if this node's user is not allowed to read the text.
    fn check_reader(&self, peer: Peer, text: &str) -> Result<(), String> {
        let (person, secret) = (self.ids[peer.index()], self.secrets.get(text));
        let Some(secret) = secret.filter(|secret| secret.author != person) else { return Ok(()) };
        if !self.admitted.contains(&(secret.group, person)) {
            return Err(format!("node {peer} reads {text:?} of a group that it is not a member of"));
        }
        if secret.removed.as_ref().is_some_and(|removed| removed.contains(&person)) {
            return Err(format!(
                "node {peer} reads {text:?}, which was written after its removal or departure"
            ));
        }
        Ok(())
    }
}

impl<A: HasHerd> Checker<A> for Members {
    fn name(&self) -> &'static str {
        "members"
    }

    fn check(&mut self, _: &World<A>) -> Result<(), String> {
        for entry in self.journal.new_entries() {
            match entry {
                Entry::Secret(secret) => {
                    let members = secret.members.iter().map(|member| (secret.group, *member));
                    self.admitted.extend(members);
                    self.secrets.insert(secret.text.clone(), secret);
                }
                Entry::Event(
                    peer,
                    NodeEvent::Charter { group, change: Change::Member { person, yes: true } },
                ) if self.ids[peer.index()] != person => {
                    self.admitted.insert((group, person));
                }
                Entry::Event(peer, NodeEvent::Message { content, .. }) => {
                    self.check_reader(peer, &content.text)?;
                }
                Entry::Event(peer, NodeEvent::Charter { change: Change::Topic(topic), .. }) => {
                    self.check_reader(peer, &topic)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that all members can read the same messages, except those written while the reader was removed
    /// or had left.
    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        for followers in followers(world).values() {
            if !matches!(followers[0].1.follower().group().access(), Access::Private { .. }) {
                continue;
            }
            let mut all = SortedMap::<MessageId, String>::new();
            let mut read = Vec::new();
            for (peer, group) in followers {
                let messages = group.messages(Unbounded, Unbounded);
                let texts: SortedMap<MessageId, String> =
                    messages.map(|(message, content)| (message.id, content.text)).collect();
                texts.values().try_for_each(|text| self.check_reader(*peer, text))?;
                all.extend(texts.clone());
                read.push(texts);
            }
            for ((peer, group), read) in followers.iter().zip(read) {
                let (person, policy) = (self.ids[peer.index()], group.follower().policy());
                if policy.role(person) == Role::Outsider {
                    continue;
                }
                let unix_ms =
                    world.agent(*peer).map_or(0, |agent| agent.herd().node().at(world.now()).unix_ms);
                let is_due = |(id, text): &(&MessageId, &String)| {
                    let removed = self.secrets.get(*text).and_then(|secret| secret.removed.as_ref());
                    policy.may_write(id.stream.author, unix_ms)
                        && removed.is_some_and(|removed| !removed.contains(&person))
                };
                if let Some((id, text)) = all.iter().filter(is_due).find(|(id, _)| !read.contains_key(id)) {
                    return Err(format!("node {peer} cannot read {id}, {text:?}, in {:?}", group.label()));
                }
            }
        }
        Ok(())
    }
}
