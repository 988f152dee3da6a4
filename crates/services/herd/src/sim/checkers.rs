//! The `herd` scenario's checkers. Those in this file verify which messages nodes show to their users, and
//! those in [`followers`] verify the nodes' final state.

mod delivered;
mod followers;
mod held;
mod members;
mod revoked;

use std::ops::Bound::Unbounded;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Index, Peer};
use ovid_sim::{Checker, World};

pub(super) use self::delivered::Delivered;
pub(super) use self::followers::{Agree, Kept, RecipientFollows};
use self::followers::{Followers, followers};
pub(super) use self::held::Held;
pub(super) use self::members::Members;
pub(super) use self::revoked::Revoked;
use super::journal::{Entry, Journal, Reader};
use super::{HasHerd, user_of};
use crate::groups::message::{Content, GroupId, Message, MessageId};
use crate::groups::node::NodeEvent;
use crate::groups::person::PersonId;
use crate::groups::policy::Change;

/// Checks that a node shows each message only once, unless it restarted before the message reached its disk.
pub(super) struct Once {
    journal: Reader,
    nodes: SortedMap<Peer, Shown>,
}

/// The messages that a node has shown and still remembers.
#[derive(Default)]
struct Shown {
    /// Each message, with the index of the last log record at the time it was shown.
    messages: SortedMap<(GroupId, MessageId), Index>,
    /// The last log record that has become durable since the node started.
    stored: Index,
}

impl Once {
    pub(super) fn new(journal: Journal) -> Self {
        Self { journal: Reader::new(journal), nodes: SortedMap::new() }
    }
}

impl<A: HasHerd> Checker<A> for Once {
    fn name(&self) -> &'static str {
        "once"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        for entry in self.journal.new_entries() {
            let (Entry::Start(peer) | Entry::DiskLost(peer) | Entry::Event(peer, _)) = entry else {
                continue;
            };
            let node = self.nodes.entry(peer).or_default();
            match entry {
                Entry::Start(_) => {
                    let stored = std::mem::take(&mut node.stored);
                    node.messages.retain(|_, record| *record <= stored);
                    node.messages.values_mut().for_each(|record| *record = Index(0));
                }
                Entry::DiskLost(_) => node.messages.clear(),
                Entry::Event(_, NodeEvent::Message { group, message, content, .. }) => {
                    if node.messages.insert((group, message.id), world.last_record(peer)).is_some() {
                        let Content { text, .. } = content;
                        return Err(format!("node {peer} shows message {}, {text:?}, again", message.id));
                    }
                }
                Entry::Event(_, NodeEvent::Unfollowed { group, .. }) => {
                    node.messages.retain(|(of, _), _| *of != group);
                }
                Entry::Event(_, event) => {
                    if let Some((group, person)) = removal(&event) {
                        node.messages.retain(|(of, id), _| *of != group || id.stream.author != person);
                    }
                }
                Entry::Command(_) | Entry::Secret(_) => {}
            }
        }
        for &(peer, index) in &world.happened().committed {
            let node = self.nodes.entry(peer).or_default();
            node.stored = node.stored.max(index);
        }
        Ok(())
    }
}

/// If this event removes a user from a group, returns the group and the user. A node may then delete that
/// user's messages.
fn removal(event: &NodeEvent) -> Option<(GroupId, PersonId)> {
    match event {
        NodeEvent::Charter { group, change: Change::Removed { person, yes: true } } => {
            Some((*group, *person))
        }
        _ => None,
    }
}

/// Checks that no message is shown before one that its author had seen, and that all nodes of a group end up
/// with the same order.
pub(super) struct Order {
    journal: Reader,
    /// The time at which any node first showed each message.
    first_shown: SortedMap<(GroupId, MessageId), Time>,
    /// For each node, the messages that it must no longer show, because it has already shown a successor. The
    /// value is that successor.
    passed: SortedMap<Peer, SortedMap<(GroupId, MessageId), Successor>>,
    /// The users who were muted or removed, or have left, at some point. Their messages are exempt from the
    /// check, because not every node has them.
    restricted: SortedSet<(GroupId, PersonId)>,
}

/// A message, with its age when a node showed it.
type Successor = (MessageId, Duration);

/// A node may show a message despite a missing predecessor once the message has waited 30 s, as measured by
/// the fastest clock.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_micros(30 * (1_000_000 - super::DRIFT_PPM_MAX));

impl Order {
    pub(super) fn new(journal: Journal) -> Self {
        let (first_shown, passed) = (SortedMap::new(), SortedMap::new());
        Self { journal: Reader::new(journal), first_shown, passed, restricted: SortedSet::new() }
    }

    fn shown(&mut self, now: Time, peer: Peer, group: GroupId, message: &Message) -> Result<(), String> {
        let passed = self.passed.entry(peer).or_default();
        let is_restricted = self.restricted.contains(&(group, message.id.stream.author));
        if let Some((later, age)) = passed.remove(&(group, message.id)).filter(|_| !is_restricted) {
            let id = message.id;
            return Err(format!(
                "node {peer} shows message {id} after {later}, which follows it and was only {age:.3?} old"
            ));
        }
        let first_shown = *self.first_shown.entry((group, message.id)).or_insert(now);
        // Skip the first time that any node shows the message. That happens on the author's node, which may
        // still lack the decryption key of a predecessor.
        if (first_shown + Duration::from_nanos(1)..first_shown + PREDECESSOR_TIMEOUT).contains(&now) {
            let successor = (message.id, now.since(first_shown));
            passed.extend(message.after.iter().map(|before| ((group, before.id), successor)));
        }
        Ok(())
    }
}

impl<A: HasHerd> Checker<A> for Order {
    fn name(&self) -> &'static str {
        "order"
    }

    fn check(&mut self, world: &World<A>) -> Result<(), String> {
        for entry in self.journal.new_entries() {
            match entry {
                Entry::Start(peer) | Entry::DiskLost(peer) => drop(self.passed.remove(&peer)),
                Entry::Event(peer, NodeEvent::Message { group, message, .. }) => {
                    self.shown(world.now(), peer, group, &message)?;
                }
                Entry::Event(peer, NodeEvent::Unfollowed { group, .. }) => {
                    self.passed.entry(peer).or_default().retain(|(of, _), _| *of != group);
                }
                Entry::Event(
                    _,
                    NodeEvent::Charter {
                        group,
                        change:
                            Change::Removed { person, .. }
                            | Change::Muted { person, .. }
                            | Change::Member { person, yes: false },
                    },
                ) => drop(self.restricted.insert((group, person))),
                Entry::Event(..) | Entry::Command(_) | Entry::Secret(_) => {}
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        followers(world).values().try_for_each(same_order)
    }
}

/// Fails if one of a group's followers orders the messages differently from the first follower, or puts a
/// reply before its parent.
fn same_order(followers: &Followers<'_>) -> Result<(), String> {
    let mut first: Option<SortedMap<MessageId, usize>> = None;
    for (peer, group) in followers {
        let log: Vec<_> = group.follower().history().range(Unbounded, Unbounded).collect();
        let places: SortedMap<MessageId, usize> =
            log.iter().zip(0..).map(|(message, place)| (message.id, place)).collect();
        for (message, place) in log.iter().zip(0..) {
            let is_later = |before: &MessageId| places.get(before).is_some_and(|before| *before > place);
            if let Some(before) = message.after.iter().map(|before| before.id).find(is_later) {
                return Err(format!("node {peer} has message {} before {before}", message.id));
            }
        }
        let first = first.get_or_insert_with(|| places.clone());
        let common: Vec<(usize, MessageId)> =
            log.iter().filter_map(|message| Some((*first.get(&message.id)?, message.id))).collect();
        if let Some(pair) = common.windows(2).find(|pair| pair[0].0 > pair[1].0) {
            return Err(format!(
                "node {peer} has {} before {}, unlike another follower",
                pair[0].1, pair[1].1
            ));
        }
    }
    Ok(())
}

/// Checks that no node shows a direct message between other users, or has its plaintext on disk. The text of
/// each direct message names its two users.
pub(super) struct Privacy {
    journal: Reader,
    ids: Vec<PersonId>,
    /// How much of each disk has been scanned.
    searched: SortedMap<Peer, usize>,
}

const PRIVATE: &str = "private-";
/// The prefix of texts for private groups. Like direct messages, these texts must not appear on disk in
/// plaintext.
const GROUP_SECRET: &str = "private-group-";

impl Privacy {
    pub(super) fn new(journal: Journal, ids: Vec<PersonId>) -> Self {
        Self { journal: Reader::new(journal), ids, searched: SortedMap::new() }
    }

    /// The text of a direct message.
    pub(super) fn text(from: Peer, to: usize, step: u64) -> String {
        format!("{PRIVATE}{from}-{to}-{step}")
    }

    /// A text for a private group.
    pub(super) fn group_text(step: u64) -> String {
        format!("{GROUP_SECRET}s{step}")
    }

    fn is_for_group(text: &str) -> bool {
        text.starts_with(GROUP_SECRET)
    }

    /// Whether this is a direct message between two other users.
    fn is_between_others(peer: Peer, text: &str) -> bool {
        let Some(people) = text.strip_prefix(PRIVATE) else { return false };
        people.split('-').take(2).all(|person| person != peer.to_string())
    }
}

impl<A: HasHerd> Checker<A> for Privacy {
    fn name(&self) -> &'static str {
        "for whom"
    }

    fn check(&mut self, _: &World<A>) -> Result<(), String> {
        for entry in self.journal.new_entries() {
            if let Entry::Event(peer, NodeEvent::Message { message, content, .. }) = entry
                && Self::is_between_others(user_of(&self.ids, peer), &content.text)
                && !Self::is_for_group(&content.text)
            {
                let author = message.id.stream.author;
                let author = self.ids.iter().position(|id| *id == author);
                return Err(format!("node {peer} shows {:?} from user {author:?}", content.text));
            }
        }
        Ok(())
    }

    fn settled(&mut self, world: &World<A>) -> Result<(), String> {
        for peer in world.peers() {
            let log = world.log(peer);
            let searched = self.searched.entry(peer).or_default();
            let new = log.get(searched.saturating_sub(PRIVATE.len())..).unwrap_or(log);
            *searched = log.len();
            for (place, _) in
                new.windows(PRIVATE.len()).enumerate().filter(|(_, part)| *part == PRIVATE.as_bytes())
            {
                let text = String::from_utf8_lossy(&new[place..new.len().min(place + 32)]).into_owned();
                if Self::is_between_others(user_of(&self.ids, peer), &text) {
                    return Err(format!("the disk of node {peer} has {text:?}"));
                }
            }
        }
        Ok(())
    }
}
