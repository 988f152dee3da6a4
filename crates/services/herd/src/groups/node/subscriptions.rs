//! Following and unfollowing groups.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::grid::BoxAddress;
use ovid_agent::time::Time;
use ovid_log::values::under;
use ovid_overlay::{MemberId, MemberSettings, Options};

use super::discovery::SEARCH_BACKOFF_FIRST;
use super::invitations::limited_name;
use super::relaying::receipts_name;
use super::writes::News;
use super::{
    CommandError, Contact, DepartureRecord, GROUPS_MAX, Group, GroupRecord, Limited, Node, NodeEvent,
    StatusEvent,
};
use crate::groups::follower::Follower;
use crate::groups::group::{Access, GroupRef, GroupSecret, INVITATION_PREFIX, Invitation, InvitationError};
use crate::groups::message::{GroupId, Message, MessageId};
use crate::groups::person::{PersonId, from_base32, to_base32};
use crate::groups::policy::{Role, Setting};
use crate::groups::secrets::Secrets;
use crate::groups::stored::read;

impl Node {
    /// Follows a group by name or by invitation. This is idempotent. If the user has received an invitation
    /// to a private group of that name, the name refers to that group. Fails if the user has invitations to
    /// several different groups of that name.
    pub(crate) fn follow(&mut self, now: Time, text: &str) -> Result<GroupId, CommandError> {
        let text = text.trim();
        if text.starts_with(INVITATION_PREFIX) {
            let invitation: Invitation = text.parse()?;
            return self.follow_invitation(now, &invitation);
        }
        let group: GroupRef = text.strip_prefix('#').unwrap_or(text).parse()?;
        // Check the local names (labels) first, since the name may refer to a followed private group rather
        // than to the open group of that name.
        if let Some(id) = self.labels.get(group.name()).copied() {
            // The user may have received a new invitation after an earlier one had failed.
            let policy = self.groups[&id].follower.policy();
            return match self
                .newest_invitation(policy.group())
                .filter(|_| !policy.is_removed(self.me.identity.id()))
            {
                Some(invitation) => self.follow_invitation(now, &invitation),
                // The user has left on another machine.
                None if policy.has_left(self.me.identity.id()) => self.introduce(now, id, None).map(|()| id),
                None => Ok(id),
            };
        }
        let invited: Vec<&Invitation> = self.invitations_named(group.name()).map(|(_, it)| it).collect();
        match invited.first().copied().cloned() {
            None => self.add_new(now, group, &[]),
            Some(first) if invited.iter().all(|other| other.group() == first.group()) => {
                self.follow_invitation(now, &self.newest_invitation(first.group()).unwrap_or(first))
            }
            Some(_) => Err(InvitationError::Other.into()),
        }
    }

    /// Follows the public group of this name, even if a private group has the same name.
    pub(crate) fn follow_public(&mut self, now: Time, name: &str) -> Result<GroupId, CommandError> {
        self.add_new(now, name.strip_prefix('#').unwrap_or(name).parse()?, &[])
    }

    /// Creates a group, either private or public. A public group's name gets a suffix that is derived from
    /// the founder's key.
    pub(crate) fn found(&mut self, now: Time, name: &str, is_private: bool) -> Result<GroupId, CommandError> {
        let me = self.me.identity.id();
        if !is_private {
            return self.add_new(now, GroupRef::founded(name, me)?, &[]);
        }
        let salt = GroupSecret(self.secrets.fresh());
        self.add_new(now, GroupRef::private(name, me, salt)?, &[])
    }

    fn follow_invitation(&mut self, now: Time, invitation: &Invitation) -> Result<GroupId, CommandError> {
        let id = self.add_new(now, invitation.group().clone(), &invitation.nodes)?;
        // Ignore the invitation if the user is already a member. It would replace the invitation that
        // admitted the user, and it may be closed.
        if self.groups.get(&id).is_some_and(|group| group.role(self.me.identity.id()) != Role::Outsider) {
            return Ok(id);
        }
        self.introduce(now, id, Some(invitation))?;
        // Persist the user's membership setting explicitly. Settings are normally persisted in response to an
        // event, but this setting triggers no event until the founder's settings have arrived.
        self.store_settings(id);
        Ok(id)
    }

    pub(super) fn store_settings(&mut self, id: GroupId) {
        let Some(group) = self.groups.get(&id) else { return };
        let settings: Vec<Setting> = group.follower.policy().all_settings().cloned().collect();
        self.stored.set(settings_name(id), Some(settings.encoded().into()));
        let topics = group.follower.policy().sealed_topics();
        if !topics.is_empty() {
            self.stored.set(topics_name(id), Some(topics.encoded().into()));
        }
    }

    /// Opens the direct conversation with a user whom this node has met.
    pub(crate) fn follow_person(&mut self, now: Time, person: PersonId) -> Result<GroupId, CommandError> {
        if let Some(id) = self.find_direct(person) {
            return Ok(id);
        }
        let contact = self.contact(person).ok_or(CommandError::NobodyKnown)?;
        let group =
            GroupRef::direct(&self.me.identity, person, contact.box_key).ok_or(CommandError::NobodyKnown)?;
        self.note_contact(person, contact, 0, false);
        self.add_new(now, group, &[])
    }

    fn add_new(&mut self, now: Time, group: GroupRef, nodes: &[SocketAddr]) -> Result<GroupId, CommandError> {
        let label = group.name().to_owned();
        self.add_labelled(now, group, &label, nodes)
    }

    pub(super) fn add_labelled(
        &mut self,
        now: Time,
        group: GroupRef,
        label: &str,
        nodes: &[SocketAddr],
    ) -> Result<GroupId, CommandError> {
        let id = group.id();
        if self.groups.contains_key(&id) {
            return Ok(id);
        }
        if self.groups.len() >= GROUPS_MAX {
            return Err(CommandError::TooManyGroups);
        }
        let is_founder = group.is_private() && group.is_founder(self.me.identity.id());
        let label = self.free_label(label);
        let record = GroupRecord { group: group.clone(), label: label.clone() };
        self.stored.set(group_name(id), Some(record.encoded().into()));
        let departure = self.end_departure(now, id);
        self.add(now, group, label, nodes)?;
        let at = self.at(now);
        // The return must be dated after the departure, which may be on its way through a relay.
        if let (Some(settings), Some(group)) = (departure, self.groups.get_mut(&id)) {
            group.follower.publish_settings(at, settings);
        }
        self.set_abandoned(id, false);
        self.announce_in(now, id);
        self.events.push_back(NodeEvent::Followed(id));
        self.reread_outbox(now, id);
        self.settle_group(now, id);
        // Publish the founder's membership setting, which holds the public key that members need to send the
        // founder group keys. Do not rely on an earlier setting: the disk may have been lost before any other
        // node accepted that setting.
        if is_founder {
            self.introduce(now, id, None)?;
        }
        Ok(id)
    }

    /// An unused label (local name) for a group: the group's name if that is free, or the name with a numeric
    /// suffix.
    fn free_label(&self, name: &str) -> String {
        let further = (2..).map(|number| format!("{name}-{number}"));
        let mut labels = std::iter::once(name.to_owned()).chain(further);
        labels.find(|label| !self.labels.contains_key(label.as_str())).expect("the suffixes are unbounded")
    }

    fn add(
        &mut self,
        now: Time,
        group: GroupRef,
        label: String,
        nodes: &[SocketAddr],
    ) -> Result<(), CommandError> {
        let id = group.id();
        let member = self.join_overlay(id, nodes).ok_or(CommandError::TooManyGroups)?;
        let is_direct = matches!(group.access(), Access::Direct { .. });
        let label: Arc<str> = if is_direct { "".into() } else { label.into() };
        let mut follower = Follower::new(
            group,
            self.settings.limits,
            self.rng.fork(),
            Secrets::new(self.secrets.fresh()),
            now,
        );
        follower.resume_after(self.left.get(&id).copied().unwrap_or(0));
        if !is_direct {
            self.labels.insert(Arc::clone(&label), id);
        }
        self.by_member.insert(member, id);
        let group = Group {
            follower,
            label,
            member,
            due_at: now,
            find_at: now,
            search_backoff: SEARCH_BACKOFF_FIRST,
            active_ms: 0,
            alone_since_ms: Some(self.at(now).unix_ms),
            topic: None,
            mail_at: None,
            limited: Vec::new(),
        };
        self.direct.extend(group.other(self.me.identity.id()).map(|other| (other, id)));
        self.groups.insert(id, Box::new(group));
        self.due.insert((now, id));
        self.publish_group(now, id);
        self.subscribe(now, id);
        Ok(())
    }

    pub(super) fn join_overlay(&mut self, id: GroupId, nodes: &[SocketAddr]) -> Option<MemberId> {
        let settings = MemberSettings {
            advertise: Some(self.address()),
            contacts: nodes.iter().copied().map(BoxAddress::new).collect(),
            overlay: to_base32(&id.0),
            tls: self.tls_links,
            options: Options::default(),
            ..MemberSettings::new(self.settings.at)
        };
        self.members.add(settings, self.rng.number(), self.clock.calendar())
    }

    /// Unfollows a group and deletes its messages. This ends the user's membership of a private group, on all
    /// machines. The mail in the outbox is still delivered.
    pub(crate) fn unfollow(&mut self, now: Time, id: GroupId) -> Result<(), CommandError> {
        let at = self.at(now);
        let group = self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?;
        let departure = group.follower.resign(at, &self.me);
        group.follower.leave(at, &self.me);
        self.settle_group(now, id);
        self.post_mail(now, id);
        let group = self.groups.remove(&id).expect("the group was found above");
        if let Some(other) = group.other(self.me.identity.id()) {
            self.direct.remove(&(other, id));
        }
        self.left.insert(id, group.follower.written());
        self.due.remove(&(group.due_at, id));
        self.by_member.remove(&group.member);
        self.labels.remove(&group.label);
        self.withdraw_group(now, id, &group);
        if let Some(settings) = departure {
            self.depart(
                now,
                DepartureRecord { group: group.follower.group().clone(), settings },
                group.member,
            );
        } else {
            self.members.remove(now, group.member);
        }
        for message in group.follower.history().range(Unbounded, Unbounded) {
            self.stored.set(message_name(id, message.id), None);
        }
        for name in
            [group_name, settings_name, keys_name, held_name, topics_name, limited_name, receipts_name]
        {
            self.stored.set(name(id), None);
        }
        if let Some(topic) = group.topic {
            if group.follower.group().is_private() {
                self.relays.outbox.pin(topic);
            }
            self.unsubscribe(now, topic, group.follower.group().is_sealed());
        }
        self.set_abandoned(id, true);
        self.linked.remove(&id);
        self.status.remove(&StatusEvent::Delivery(id));
        self.events.push_back(NodeEvent::Unfollowed { group: id, label: group.label });
        Ok(())
    }

    /// Restores the state that was stored before the restart.
    pub(super) fn restore(&mut self, now: Time, former: &BTreeMap<String, Bytes>) {
        for (person, _) in under(former, "ignored/") {
            self.ignored.extend(person.parse::<PersonId>());
        }
        for (nick, person) in under(former, "nick-of/") {
            if let Ok(person) = Reader::new(person).read_all() {
                self.names.restore(nick.to_owned(), person);
            }
        }
        for (person, contact) in under(former, "contact/") {
            if let (Ok(person), Some((contact, time_ms))) =
                (person.parse(), read::<(Contact, u64)>(Some(contact)))
            {
                self.names.note(person, &contact.nick, time_ms);
                self.contacts.insert(person, contact);
            }
        }
        self.abandoned.extend(under(former, "left/").filter_map(|(id, _)| from_base32(id).map(GroupId)));
        for record in under(former, "group/").filter_map(|(_, bytes)| read::<GroupRecord>(Some(bytes))) {
            let id = record.group.id();
            if self.add(now, record.group, record.label, &[]).is_ok() {
                self.restore_group(now, id, former);
            }
        }
        self.restore_departures(now, former);
        // The node may have stopped before a new nickname had reached all private groups.
        let outdated = self.groups().filter(|(_, group)| {
            let own = group.follower.policy().members().get(&self.me.identity.id());
            self.has_own_nick && own.is_some_and(|own| own.nick != self.me.nick)
        });
        for id in outdated.map(|(id, _)| id).collect::<Vec<_>>() {
            self.tell(now, id, News::Nick);
        }
    }

    fn restore_group(&mut self, now: Time, id: GroupId, former: &BTreeMap<String, Bytes>) {
        let (at, me) = (self.at(now), self.me.identity.id());
        let Some(group) = self.groups.get_mut(&id) else { return };
        let settings = read(former.get(&settings_name(id))).unwrap_or_default();
        let prefix = format!("message/{}/", to_base32(&id.0));
        let messages: Vec<Message> =
            under(former, &prefix).filter_map(|(_, bytes)| read(Some(bytes))).collect();
        group.follower.restore(at, me, former.get(&keys_name(id)), settings, messages);
        group.follower.restore_held(read(former.get(&held_name(id))).unwrap_or_default());
        group.follower.restore_topics(read(former.get(&topics_name(id))).unwrap_or_default());
        group.follower.restore_receipts(read(former.get(&receipts_name(id))).unwrap_or_default());
        group.limited = former.get(&limited_name(id)).and_then(Limited::read_list).unwrap_or_default();
        let mut invitations = Vec::new();
        // Recover the nicknames of offline users from their messages.
        for (message, content) in group.messages(Unbounded, Unbounded) {
            self.names.note(message.id.stream.author, &content.nick, message.time_ms);
            if group.follower.group().is_sealed() && content.text.contains(INVITATION_PREFIX) {
                invitations.push((message.id.stream.author, message.time_ms, content.text));
            }
        }
        for (from, time_ms, text) in invitations {
            self.note_invitations(from, time_ms, &text);
        }
        self.note_members(id);
    }
}

/// The storage key of a private group's encrypted topics.
fn topics_name(group: GroupId) -> String {
    format!("topics/{}", to_base32(&group.0))
}

/// The storage key of a group.
fn group_name(group: GroupId) -> String {
    format!("group/{}", to_base32(&group.0))
}

/// The storage key of a message.
pub(super) fn message_name(group: GroupId, id: MessageId) -> String {
    let stream = to_base32(&id.stream.encoded());
    format!("message/{}/{stream}/{}", to_base32(&group.0), id.number)
}

/// The storage key of a group's settings.
fn settings_name(group: GroupId) -> String {
    format!("settings/{}", to_base32(&group.0))
}

/// The storage key of the messages that wait for a predecessor's key.
pub(super) fn held_name(group: GroupId) -> String {
    format!("held/{}", to_base32(&group.0))
}

/// The storage key of a private group's keyring.
pub(super) fn keys_name(group: GroupId) -> String {
    format!("keys/{}", to_base32(&group.0))
}
