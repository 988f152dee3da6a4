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
use ovid_overlay::{MemberSettings, Options};

use super::discovery::SEARCH_BACKOFF_FIRST;
use super::{CommandError, GROUPS_MAX, Group, GroupRecord, Node, NodeEvent};
use crate::groups::follower::Follower;
use crate::groups::group::{Access, GroupRef, GroupSecret, INVITATION_PREFIX, Invitation};
use crate::groups::message::{GroupId, Message, MessageId};
use crate::groups::person::{PersonId, to_base32};
use crate::groups::policy::Setting;
use crate::groups::secrets::Secrets;

impl Node {
    /// Follows a group by name or by invitation. This is idempotent.
    pub fn follow(&mut self, now: Time, text: &str) -> Result<GroupId, CommandError> {
        let text = text.trim();
        if text.starts_with(INVITATION_PREFIX) {
            let invitation: Invitation = text.parse()?;
            return self.follow_invitation(now, &invitation);
        }
        let group: GroupRef = text.strip_prefix('#').unwrap_or(text).parse()?;
        // Check the local names (labels) first, since the name may refer to a followed private group rather
        // than to the open group of that name.
        if let Some(id) = self.labels.get(group.name()) {
            return Ok(*id);
        }
        self.add_new(now, group, &[])
    }

    /// Creates a group, either private or public. A public group's name gets a suffix that is derived from
    /// the founder's key.
    pub fn found(&mut self, now: Time, name: &str, is_private: bool) -> Result<GroupId, CommandError> {
        let me = self.me.identity.id();
        if !is_private {
            return self.add_new(now, GroupRef::founded(name, me)?, &[]);
        }
        let salt = GroupSecret(self.secrets.fresh());
        let id = self.add_new(now, GroupRef::private(name, me, salt)?, &[])?;
        self.introduce(now, id, None)?;
        Ok(id)
    }

    fn follow_invitation(&mut self, now: Time, invitation: &Invitation) -> Result<GroupId, CommandError> {
        let id = self.add_new(now, invitation.group().clone(), &invitation.nodes)?;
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
    }

    /// Opens the direct conversation with a user whom this node has seen in one of its groups.
    pub fn follow_person(&mut self, now: Time, person: PersonId) -> Result<GroupId, CommandError> {
        if let Some(id) = self.find_direct(person) {
            return Ok(id);
        }
        let known = self.groups.values().find_map(|group| group.follower.people().get(person));
        let box_key = known.ok_or(CommandError::NobodyKnown)?.box_key;
        let group = GroupRef::direct(&self.me.identity, person, box_key).ok_or(CommandError::NobodyKnown)?;
        self.add_new(now, group, &[])
    }

    fn add_new(&mut self, now: Time, group: GroupRef, nodes: &[SocketAddr]) -> Result<GroupId, CommandError> {
        let id = group.id();
        if self.groups.contains_key(&id) {
            return Ok(id);
        }
        if self.groups.len() >= GROUPS_MAX {
            return Err(CommandError::TooManyGroups);
        }
        let label = self.free_label(group.name());
        let record = GroupRecord { group: group.clone(), label: label.clone() };
        self.stored.set(group_name(id), Some(record.encoded().into()));
        self.add(now, group, label, nodes)?;
        self.announce_in(now, id);
        self.events.push_back(NodeEvent::Followed(id));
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
        let settings = MemberSettings {
            advertise: Some(self.address()),
            contacts: nodes.iter().copied().map(BoxAddress::new).collect(),
            overlay: to_base32(&id.0),
            tls: self.tls_links,
            options: Options::default(),
            ..MemberSettings::new(self.settings.at)
        };
        let (seed, calendar) = (self.rng.number(), self.clock.calendar());
        let member = self.members.add(settings, seed, calendar).ok_or(CommandError::TooManyGroups)?;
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
        };
        self.groups.insert(id, group);
        self.due.insert((now, id));
        self.publish_group(now, id);
        Ok(())
    }

    /// Unfollows a group and deletes its messages.
    pub fn unfollow(&mut self, now: Time, id: GroupId) -> Result<(), CommandError> {
        let at = self.at(now);
        let group = self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?;
        group.follower.leave(at, &self.me);
        self.settle_group(now, id);
        let group = self.groups.remove(&id).expect("the group was found above");
        self.left.insert(id, group.follower.written());
        self.due.remove(&(group.due_at, id));
        self.members.remove(now, group.member);
        self.by_member.remove(&group.member);
        self.labels.remove(&group.label);
        self.withdraw_group(now, id, &group);
        for message in group.follower.history().range(Unbounded, Unbounded) {
            self.stored.set(message_name(id, message.id), None);
        }
        self.stored.set(group_name(id), None);
        self.stored.set(settings_name(id), None);
        self.stored.set(keys_name(id), None);
        self.events.push_back(NodeEvent::Unfollowed { group: id, label: group.label });
        Ok(())
    }

    /// Restores the state that was stored before the restart.
    pub(super) fn restore(&mut self, now: Time, former: &BTreeMap<String, Bytes>) {
        let at = self.at(now);
        for (person, _) in under(former, "ignored/") {
            self.ignored.extend(person.parse::<PersonId>());
        }
        for (nick, person) in under(former, "nick-of/") {
            if let Ok(person) = Reader::new(person).read_all() {
                self.names.restore(nick.to_owned(), person);
            }
        }
        let read = |bytes: &Bytes| Reader::new(bytes).read_all::<GroupRecord>().ok();
        for record in under(former, "group/").filter_map(|(_, bytes)| read(bytes)) {
            let id = record.group.id();
            if self.add(now, record.group, record.label, &[]).is_err() {
                continue;
            }
            let settings = former.get(&settings_name(id));
            let settings = settings.and_then(|bytes| Reader::new(bytes).read_all::<Vec<Setting>>().ok());
            let prefix = format!("message/{}/", to_base32(&id.0));
            let messages = under(former, &prefix).filter_map(|(_, bytes)| Reader::new(bytes).read_all().ok());
            let messages: Vec<Message> = messages.collect();
            if let Some(group) = self.groups.get_mut(&id) {
                group.follower.restore(
                    at,
                    self.me.identity.id(),
                    former.get(&keys_name(id)),
                    settings.unwrap_or_default(),
                    messages,
                );
                // Recover the nicknames of offline users from their messages.
                for (message, content) in group.messages(Unbounded, Unbounded) {
                    self.names.note(message.id.stream.author, &content.nick, message.time_ms);
                }
            }
        }
    }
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

/// The storage key of a private group's keyring.
pub(super) fn keys_name(group: GroupId) -> String {
    format!("keys/{}", to_base32(&group.0))
}
