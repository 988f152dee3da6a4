//! Shares a user's groups and conversations among that user's machines. Each machine stores its group list at
//! its relays, in a topic that is derived from the user's secret key. It also follows the groups in the other
//! machines' lists. Leaving a public group or a conversation affects only one machine.
//!
//! The list includes labels (local group names) and nicknames, because each machine assigns them first come,
//! first served. Without them, a name that means a private group or a friend on one machine could mean a
//! public group or a stranger on another.

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, Reader, encoded};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;

use super::Node;
use super::contacts::Contact;
use crate::groups::group::{Access, GroupRef};
use crate::groups::keys::Envelope;
use crate::groups::message::GroupId;
use crate::groups::person::{PersonId, to_base32};
use crate::groups::relay::Topic;

/// The part of a machine's group list that is stored in one relay item.
struct List {
    /// The nickname, if the user has chosen one.
    nick: Option<String>,
    /// Each group, with the other user if it is a direct conversation.
    groups: Vec<(GroupRef, Option<Contact>)>,
}

/// The local names, which are encoded after the [`List`] in the same item. Older versions omit them.
#[derive(Default)]
struct LocalNames {
    /// The label of each group in the list.
    labels: Vec<String>,
    /// The nicknames that are reserved on this machine for conversation partners and members of private
    /// groups.
    nicks: Vec<(PersonId, String)>,
}

encoded! { struct List { nick, groups } }
encoded! { struct LocalNames { labels, nicks } }

const ITEM_GROUPS_MAX: usize = 100;
const ITEM_NICKS_MAX: usize = 400;
/// How many groups a node remembers having left.
const ABANDONED_MAX: usize = 10_000;

impl Node {
    pub(super) fn machines_envelope(&self) -> Envelope {
        Envelope::of_secret(self.me.identity.seed())
    }

    /// Stores this machine's group list at the relays.
    pub(super) fn hold_list(&mut self, now: Time, topic: Topic) {
        let (me, envelope) = (self.me.identity.id(), self.machines_envelope());
        let groups = self.by_topic.values().filter_map(|id| self.groups.get(id)).map(|group| {
            (
                group.follower.group().clone(),
                group.other(me).and_then(|other| self.contacts.get(&other)).cloned(),
            )
        });
        let mut groups: Vec<_> = groups.collect();
        // List private groups first, so that they keep their labels if the other machine has to rename a
        // group to resolve a conflict.
        groups.sort_by_key(|(group, _)| !group.is_sealed());
        let nick = self.has_own_nick.then(|| self.me.nick.clone());
        let nicks =
            self.friends().filter_map(|person| Some((person, self.names.owned_nick(person)?.to_owned())));
        let nicks: Vec<_> = nicks.take(ITEM_NICKS_MAX).collect();
        let parts = groups.chunks(ITEM_GROUPS_MAX).zip(0..).map(|(groups, place)| {
            let labels = groups.iter().map(|(group, _)| self.groups[&group.id()].label.to_string()).collect();
            let names = LocalNames { labels, nicks: nicks.clone() };
            let list = (List { nick: nick.clone(), groups: groups.to_vec() }, names).encoded();
            (envelope.slot(place, &list), list)
        });
        let wanted: SortedMap<_, _> = parts.collect();
        // The last rank belongs to the markers of the relay logins.
        self.relays.replace(now, (topic, true), 0..=u8::MAX - 1, &wanted, |list| {
            envelope.seal(list, self.secrets.fresh())
        });
    }

    /// Follows the groups in another machine's list, except those that the user has left here.
    pub(super) fn adopt_list(&mut self, now: Time, item: &Bytes) {
        let Some(item) = self.machines_envelope().open(item) else { return };
        let mut reader = Reader::new(&item);
        let Ok(List { nick, groups }) = reader.read() else { return };
        let LocalNames { labels, nicks } = reader.read().unwrap_or_default();
        if let Some(nick) = nick.filter(|_| !self.has_own_nick) {
            let _ = self.rename(now, &nick);
        }
        for (person, nick) in nicks {
            self.names.note(person, &nick, 0);
        }
        let mut labels = labels.into_iter();
        for (group, contact) in groups {
            let label = labels.next().unwrap_or_else(|| group.name().to_owned());
            if let (Access::Direct { people: (one, other), .. }, Some(contact)) = (*group.access(), contact) {
                self.note_contact(if one == self.me.identity.id() { other } else { one }, contact, 0, false);
            }
            if !self.abandoned.contains(&group.id()) {
                let _ = self.add_labelled(now, group, &label, &[]);
            }
        }
    }

    /// Records whether the user has left a group on this machine.
    pub(super) fn set_abandoned(&mut self, id: GroupId, yes: bool) {
        let name = |id: GroupId| format!("left/{}", to_base32(&id.0));
        if self.abandoned.len() >= ABANDONED_MAX
            && let Some(other) = self.abandoned.pop_first()
        {
            self.stored.set(name(other), None);
        }
        if if yes { self.abandoned.insert(id) } else { self.abandoned.remove(&id) } {
            self.stored.set(name(id), yes.then(Bytes::new));
        }
    }
}
