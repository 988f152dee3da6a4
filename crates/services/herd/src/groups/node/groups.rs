//! Read access to a node's groups, for clients.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_overlay::MemberId;

use super::{CommandError, Limited, Node};
use crate::groups::follower::Follower;
use crate::groups::group::{Access, GroupRef};
use crate::groups::message::{Content, GroupId, Message, Place};
use crate::groups::person::PersonId;
use crate::groups::policy::Role;
use crate::groups::relay::Topic;

/// A group that this node follows.
#[derive(Debug)]
pub(crate) struct Group {
    pub(super) follower: Follower,
    /// The group's local name, which is unique on this node.
    pub(super) label: Arc<str>,
    pub(super) member: MemberId,
    /// The deadline under which the group is filed in `Node::due`.
    pub(super) due_at: Time,
    /// The time of the next search for other followers.
    pub(super) find_at: Time,
    pub(super) search_backoff: Duration,
    /// The time of the latest activity, in Unix milliseconds.
    pub(super) active_ms: u64,
    /// The Unix time since which the follower has had no neighbour.
    pub(super) alone_since_ms: Option<u64>,
    /// The group's topic at the relays, and the time of the next update of the node's mail there.
    pub(super) topic: Option<Topic>,
    pub(super) mail_at: Option<Time>,
    /// The limited invitations that this node has issued.
    pub(super) limited: Vec<Limited>,
}

impl Group {
    pub(crate) fn follower(&self) -> &Follower {
        &self.follower
    }

    /// The group's local name; empty for a direct conversation.
    pub(crate) fn label(&self) -> &Arc<str> {
        &self.label
    }

    /// The other user of a direct conversation.
    pub(crate) fn other(&self, me: PersonId) -> Option<PersonId> {
        match self.follower.group().access() {
            Access::Direct { people: (one, other), .. } => Some(if *one == me { *other } else { *one }),
            _ => None,
        }
    }

    pub(crate) fn role(&self, person: PersonId) -> Role {
        self.follower.policy().role(person)
    }

    /// The readable messages between two positions, in order.
    pub(crate) fn messages(
        &self,
        from: Bound<Place>,
        to: Bound<Place>,
    ) -> impl DoubleEndedIterator<Item = (&Arc<Message>, Content)> {
        let range = self.follower.history().range(from, to);
        range.filter_map(|message| Some((message, self.follower.read(message)?)))
    }
}

impl Node {
    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        self.groups.iter().map(|(id, group)| (*id, &**group))
    }

    pub(crate) fn group(&self, id: GroupId) -> Option<&Group> {
        self.groups.get(&id).map(Box::as_ref)
    }

    /// Looks up a followed group by its label, or a direct conversation by the other user's name.
    /// `#name` means only a group, and `@name` only a conversation.
    pub(crate) fn find_group(&self, label: &str) -> Result<GroupId, CommandError> {
        if let Some(name) = label.strip_prefix('@') {
            let person = self.find_person(name).ok_or(CommandError::NobodyKnown)?;
            return self.find_direct(person).ok_or(CommandError::NotFollowed);
        }
        let name = label.strip_prefix('#').unwrap_or(label);
        if let Some(id) = self.labels.get(name) {
            return Ok(*id);
        }
        let person = self.find_person(name).filter(|_| name == label);
        if let Some(id) = person.and_then(|person| self.find_direct(person)) {
            return Ok(id);
        }
        // Retry with the normalised name.
        let group: GroupRef = name.parse().map_err(|error| match person {
            Some(_) => CommandError::NotFollowed,
            None => CommandError::Name(error),
        })?;
        self.labels.get(group.name()).copied().ok_or(CommandError::NotFollowed)
    }

    /// The direct conversation with a user, if there is one.
    pub(crate) fn find_direct(&self, person: PersonId) -> Option<GroupId> {
        let (other, id) = self.direct.range((person, GroupId([0; 32]))..).next()?;
        (*other == person).then_some(*id)
    }
}
