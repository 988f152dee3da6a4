//! A node's contacts (the users that it has seen) and *knocks*. A knock is an item in a user's inbox at a
//! relay that asks the user's node to follow a direct conversation.

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, Reader, encoded};
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

use super::Node;
use crate::groups::keys::Envelope;
use crate::groups::message::{GroupId, MessageId};
use crate::groups::names::is_nick;
use crate::groups::packet::Signed;
use crate::groups::person::{BoxKey, Identity, PersonId};
use crate::groups::relay::{Purpose, Topic};

/// A user's encryption key and nickname, taken from data that the user signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) struct Contact {
    pub box_key: BoxKey,
    pub nick: String,
}

encoded! { struct Contact { box_key, nick } }

/// Users from public groups are added only while there are fewer contacts than this. Other users have the
/// higher limit `CONTACTS_MAX`, so that a large public group cannot crowd them out.
const STRANGERS_MAX: usize = 10_000;
const CONTACTS_MAX: usize = 50_000;
/// The maximum number of direct conversations that other users can open with this user.
const CALLERS_MAX: usize = 500;
const KNOCK: &[u8] = b"ovid herd knock";

impl Node {
    /// Remembers a user. `time_ms` is when the user had this nickname, or 0 if that is unknown.
    pub(super) fn note_contact(
        &mut self,
        person: PersonId,
        mut contact: Contact,
        time_ms: u64,
        is_stranger: bool,
    ) {
        let known = self.contacts.get(&person);
        if person == self.me.identity.id() || (time_ms == 0 && known.is_some()) {
            return;
        }
        self.names.note(person, &contact.nick, time_ms);
        if !is_nick(&contact.nick) {
            contact.nick.clear();
        }
        let has_room = self.contacts.len() < if is_stranger { STRANGERS_MAX } else { CONTACTS_MAX };
        if known.map_or(has_room, |known| *known != contact) {
            self.stored.set(format!("contact/{person}"), Some((contact.clone(), time_ms).encoded().into()));
            self.contacts.insert(person, contact);
        }
    }

    /// Remembers the members of a private group, even those who have never been online at the same time as
    /// this node.
    pub(super) fn note_members(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else { return };
        let new = group
            .follower
            .policy()
            .introductions()
            .filter(|(person, ..)| !self.contacts.contains_key(person));
        let new = new.map(|(person, box_key, nick)| (person, Contact { box_key, nick: nick.to_owned() }));
        for (person, contact) in new.collect::<Vec<_>>() {
            self.note_contact(person, contact, 0, false);
        }
    }

    /// The user's *friends*, without duplicates: the other members of private groups, then the partners in
    /// direct conversations.
    pub(super) fn friends(&self) -> impl Iterator<Item = PersonId> {
        let me = self.me.identity.id();
        let members =
            self.groups.values().flat_map(|group| group.follower.policy().members().keys().copied());
        let partners = self.groups.values().filter_map(move |group| group.other(me));
        let mut seen = SortedSet::from([me]);
        members.chain(partners).filter(move |person| seen.insert(*person))
    }

    /// Fails if `name` resolves to a stranger although a friend has the same nickname, since the user
    /// probably means the friend.
    pub(in crate::groups) fn check_recipient(&self, name: &str) -> Result<(), String> {
        let Some(person) = self.find_person(name).filter(|it| self.name_of(*it).eq_ignore_ascii_case(name))
        else {
            return Ok(());
        };
        if self.find_direct(person).is_some() || self.friends().any(|friend| friend == person) {
            return Ok(());
        }
        let Some(friend) = self.names.namesake(person, self.friends()) else { return Ok(()) };
        Err(format!(
            "several users are called {name}, and the one in your private groups or conversations is {}. To \
             write to the other, use `ovid herd to {name}^{}`",
            self.name_of(friend),
            person.mark()
        ))
    }

    pub(super) fn contact(&self, person: PersonId) -> Option<Contact> {
        self.contacts.get(&person).cloned().or_else(|| {
            let known = self.groups.values().find_map(|group| group.follower.people().get(person))?;
            Some(Contact { box_key: known.box_key, nick: known.nick.clone() })
        })
    }

    /// Follows the conversation that another user has asked for.
    pub(super) fn answer_call(&mut self, now: Time, person: PersonId, contact: Contact) {
        if self.is_ignored(person) || self.find_direct(person).is_some() {
            return;
        }
        if self.groups.values().filter(|group| group.label.is_empty()).count() < CALLERS_MAX {
            self.note_contact(person, contact, 0, false);
            let _ = self.follow_person(now, person);
        } else {
            log::warn!("herd: too many conversations: leave some, so that others can write to you");
        }
    }

    /// Keeps a knock in the other user's inbox for as long as a direct conversation has messages in the
    /// outbox. `latest` is the last of them.
    pub(super) fn post_knock(&mut self, now: Time, id: GroupId, latest: Option<MessageId>) {
        let (me, unix_ms) = (&self.me.identity, self.clock.at(now).unix_ms);
        let Some(group) = self.groups.get(&id) else { return };
        let Some(other) = group.other(me.id()).filter(|other| *other != me.id()) else { return };
        let (Some(contact), Some(envelope)) = (self.contacts.get(&other), group.follower.envelope()) else {
            return;
        };
        // Send a new knock for each message, because the other user may have left the conversation since the
        // last knock.
        let (inbox, newest) = (Topic(other), latest.map(|latest| envelope.slot(0, &latest.encoded())));
        if let Some(slot) = newest {
            self.relays.outbox.post((inbox, slot), Purpose::Knock, unix_ms, || {
                let own = Contact { box_key: me.box_key(), nick: self.me.nick.clone() };
                let knock = Signed::new(KNOCK, GroupId(other.0), me, own).encoded();
                let ephemeral = Identity::of_seed(self.secrets.fresh());
                let Some(secret) = ephemeral.common_secret(contact.box_key) else { return Bytes::new() };
                let sealed = Envelope::of_secret(secret).seal(&knock, self.secrets.fresh());
                (ephemeral.box_key(), sealed).encoded().into()
            });
        }
        self.relays.outbox.retire(inbox, |slot, _| Some(slot) != newest);
        self.relays.send_mail(now, inbox);
    }

    pub(super) fn knocked(&mut self, now: Time, item: &Bytes) {
        let me = &self.me.identity;
        let knock = Reader::new(item).read_all::<(BoxKey, Bytes)>().ok().and_then(|(ephemeral, sealed)| {
            let knock = Envelope::of_secret(me.common_secret(ephemeral)?).open(&sealed)?;
            Reader::new(&knock).read_all::<Signed<Contact>>().ok()
        });
        if let Some(knock) = knock.filter(|knock| knock.is_genuine(KNOCK, GroupId(me.id().0))) {
            self.answer_call(now, knock.author, knock.content);
        }
    }
}
