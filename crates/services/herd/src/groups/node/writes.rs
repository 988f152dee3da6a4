//! Writes messages to a group. Each message is persisted in the node's local log before it is broadcast.

use std::time::Duration;

use ovid_agent::Refusal;
use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;
use ovid_log::values::Change;
use sha2::{Digest, Sha256};

use super::relaying::MAIL_DELAY;
use super::subscriptions::message_name;
use super::{CommandError, Group, Node, NodeEvent, StatusEvent};
use crate::groups::group::Invitation;
use crate::groups::history::Run;
use crate::groups::message::{Content, GroupId, Kind, Message, MessageId, Place};
use crate::groups::packet::Signed;
use crate::groups::person::{BoxKey, PersonId};
use crate::groups::policy::{PolicyChange, PolicyError, Role};
use crate::groups::presence::CALLS_MAX;
use crate::groups::relay::ItemKey;

/// An acknowledgement that the node may send only once its pending changes are on disk.
pub(super) enum Deferred {
    /// Confirms that this node's relay has stored an item.
    Mail(ItemKey),
    Receipt(GroupId, Signed<Vec<Run>>),
}

/// A change that concerns all groups. Each group needs a signature of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum News {
    Presence,
    /// The nickname in the list of members.
    Nick,
}

impl Node {
    /// Writes a message. Once it is persisted and broadcast, the node emits an event that carries the
    /// caller's token `writer`.
    pub(crate) fn write(
        &mut self,
        now: Time,
        id: GroupId,
        kind: Kind,
        text: &str,
        writer: u64,
    ) -> Result<MessageId, CommandError> {
        let mut at = self.at(now);
        // Keep the order of messages that are written to different groups in quick succession.
        if (at.unix_ms..at.unix_ms + BURST_MS).contains(&self.written_ms) {
            at.unix_ms = self.written_ms + 1;
        }
        let group = self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?;
        if self.unsent.len() >= UNSENT_MAX {
            return Err(CommandError::Busy);
        }
        let content = Content { kind, nick: self.me.nick.clone(), text: text.to_owned() };
        let messages = group.follower.write(at, &self.me, &content)?;
        let Place { id: written, time_ms } =
            messages.last().expect("the last message holds the text").place();
        self.written_ms = time_ms;
        self.writers.insert((id, written), writer);
        self.send(now, id, messages);
        if !self.has_log {
            self.call_others(now);
        }
        Ok(written)
    }

    /// Persists messages, and broadcasts each to the group as soon as it is durable.
    fn send(&mut self, now: Time, id: GroupId, messages: Vec<Message>) {
        let at = self.at(now);
        for message in messages {
            if self.has_log {
                self.stored.set(message_name(id, message.id), Some(message.encoded().into()));
                self.next_token += 1;
                self.unsent.insert(self.next_token, (id, message));
            } else if let Some(group) = self.groups.get_mut(&id) {
                group.follower.publish(at, &self.me, message);
            }
        }
        self.settle_group(now, id);
    }

    pub(super) fn defer(&mut self, now: Time, claim: Deferred) {
        if self.has_log {
            self.next_token += 1;
            self.deferred.insert(self.next_token, claim);
        } else {
            self.claim(now, claim, true);
        }
    }

    /// Sends the acknowledgements that were waiting for the record with this token, or cancels them if the
    /// record was not stored.
    fn settle_deferred(&mut self, now: Time, token: u64, is_stored: bool) {
        let later = self.deferred.split_off(&(token + 1));
        for claim in std::mem::replace(&mut self.deferred, later).into_values() {
            self.claim(now, claim, is_stored);
        }
    }

    fn claim(&mut self, now: Time, claim: Deferred, is_stored: bool) {
        match claim {
            Deferred::Mail(item) => self.relay.synced(item, is_stored),
            Deferred::Receipt(id, receipt) => {
                if let Some(group) = self.groups.get_mut(&id).filter(|_| is_stored) {
                    group.follower.publish_receipt(receipt);
                    self.settle_group(now, id);
                }
            }
        }
    }

    /// After a clock correction, re-signs and resends the user's messages that have a wrong timestamp.
    pub(super) fn redate(&mut self, now: Time, is_sure: bool) {
        let ids: Vec<GroupId> = self.groups.keys().copied().collect();
        for id in ids {
            let at = self.at(now);
            let Some(group) = self.groups.get_mut(&id) else { continue };
            let messages = group.follower.clock_corrected(at, &self.me, is_sure);
            self.redated.extend(messages.iter().map(|message| (id, message.id)));
            self.send(now, id, messages);
        }
    }

    /// The next log record, which holds all pending changes.
    pub(crate) fn take_record(&mut self, now: Time) -> Option<Vec<u8>> {
        self.relays.store(&mut self.stored);
        if !self.has_log {
            self.stored.forget();
            return None;
        }
        if self.store_at.is_some_and(|at| at > now) {
            return None;
        }
        self.store_at = None;
        let token = if self.next_token > self.last_token { self.next_token } else { 0 };
        self.last_token = self.next_token;
        self.stored.take_record(token)
    }

    /// Handles a log record that has become durable, by broadcasting the messages that were waiting for it.
    pub(crate) fn committed(&mut self, now: Time, record: &[u8]) {
        let Some(token) = self.stored.apply(record) else { return };
        let later = self.unsent.split_off(&(token + 1));
        let written = std::mem::replace(&mut self.unsent, later);
        let is_mine = !written.is_empty();
        for (_, (id, message)) in written {
            let at = self.at(now);
            if let Some(group) = self.groups.get_mut(&id) {
                group.follower.publish(at, &self.me, message);
                self.plan_mail(id, now + MAIL_DELAY);
                self.settle_group(now, id);
            } else {
                self.stored.set(message_name(id, message.id), None);
                self.not_written((id, message.id), "you have left the group");
            }
        }
        self.settle_deferred(now, token, true);
        if is_mine {
            // This may be the first message of a direct conversation, in which case the other user must be
            // notified.
            self.call_others(now);
        }
    }

    /// Handles a log record that could not be persisted. Retries if the log was busy, and otherwise reports
    /// the record's messages as not written.
    pub(crate) fn not_committed(&mut self, now: Time, record: &[u8], why: &Refusal) {
        if *why == Refusal::Busy {
            self.stored.put_back(record);
            self.last_token = 0;
            self.store_at = Some(now + STORE_RETRY_DELAY);
            return;
        }
        let why = &why.to_string();
        log::error!("herd: not stored why=\"{why}\"");
        let Some(token) = Change::token_of(record) else { return };
        self.settle_deferred(now, token, false);
        let later = self.unsent.split_off(&(token + 1));
        for (_, (group, message)) in std::mem::replace(&mut self.unsent, later) {
            self.not_written((group, message.id), why);
        }
    }

    fn not_written(&mut self, message: (GroupId, MessageId), why: &str) {
        if let Some(group) = self.groups.get_mut(&message.0) {
            group.follower.not_written(message.1);
        }
        if let Some(writer) = self.writers.remove(&message) {
            self.events.push_back(NodeEvent::NotWritten { group: message.0, writer, why: why.to_owned() });
        }
    }

    /// Changes a group's policy, if the user is allowed to.
    pub(crate) fn change_policy(
        &mut self,
        now: Time,
        id: GroupId,
        change: PolicyChange,
    ) -> Result<(), CommandError> {
        let at = self.at(now);
        let group = self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?;
        if let PolicyChange::Topic(topic) = &change
            && group.follower.group().is_private()
        {
            group.follower.policy().check(self.me.identity.id(), &change)?;
            let messages = group.follower.write_topic(at, &self.me, topic)?;
            self.send(now, id, messages);
            return Ok(());
        }
        // A non-member can normally be removed pre-emptively. Reject the change if a member has the same
        // nickname, though: the user probably means that member, who would keep their access.
        let policy = group.follower.policy();
        if let PolicyChange::Removed { person, yes: true }
        | PolicyChange::Muted { person, .. }
        | PolicyChange::Moderator { person, .. } = change
            && policy.role(person) == Role::Outsider
            && self.names.namesake(person, policy.members().keys().copied()).is_some()
        {
            return Err(PolicyError::Outsider.into());
        }
        group.follower.change_policy(at, &self.me, change)?;
        self.plan_mail(id, now);
        self.settle_group(now, id);
        Ok(())
    }

    /// Applies several policy changes as one batch, without adding the further changes that they normally
    /// imply.
    pub(in crate::groups) fn change_policy_exactly(
        &mut self,
        now: Time,
        id: GroupId,
        changes: Vec<PolicyChange>,
    ) -> Result<(), CommandError> {
        let at = self.at(now);
        let follower = &mut self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?.follower;
        changes.iter().try_for_each(|change| follower.policy().check(self.me.identity.id(), change))?;
        let settings = follower.policy().set_exactly(&self.me.identity, at.unix_ms, changes)?;
        follower.publish_settings(at, settings);
        self.plan_mail(id, now);
        self.settle_group(now, id);
        Ok(())
    }

    /// Resends each topic that the user has set, if its message has been evicted from the history.
    pub(super) fn renew_topics(&mut self, now: Time) {
        let at = self.at(now);
        let topics =
            self.groups().filter_map(|(id, group)| Some((id, group.follower.expired_topic(at, &self.me)?)));
        for (id, topic) in topics.collect::<Vec<_>>() {
            let _ = self.change_policy(now, id, PolicyChange::Topic(topic));
        }
    }

    /// Announces this node's user as a member of a private group, by publishing a signed membership record.
    pub(super) fn introduce(
        &mut self,
        now: Time,
        id: GroupId,
        invitation: Option<&Invitation>,
    ) -> Result<(), CommandError> {
        let at = self.at(now);
        let group = self.groups.get_mut(&id).ok_or(CommandError::NotFollowed)?;
        group.follower.introduce(at, &self.me, invitation)?;
        self.status.insert(StatusEvent::Membership(id));
        self.settle_group(now, id);
        Ok(())
    }

    /// Announces the user's presence in all groups.
    pub(super) fn announce(&mut self, now: Time) {
        self.tell_all(now, News::Presence);
    }

    pub(super) fn tell_all(&mut self, now: Time, news: News) {
        for id in self.groups.keys().copied().collect::<Vec<_>>() {
            self.tell(now, id, news);
        }
    }

    /// Tells a group now, or in a later turn.
    pub(super) fn tell(&mut self, now: Time, id: GroupId, news: News) {
        if self.budget.defers((id, news)) {
            return;
        }
        self.budget.spend(now, GROUP_COST);
        match news {
            News::Presence => self.announce_in(now, id),
            // A new membership setting would be a request to return.
            News::Nick if self.exclusion(id).is_some() => {}
            // Ignore errors, since only private groups have a list of members.
            News::Nick => _ = self.introduce(now, id, None),
        }
    }

    pub(super) fn announce_in(&mut self, now: Time, id: GroupId) {
        let at = self.at(now);
        if let Some(group) = self.groups.get_mut(&id) {
            group.follower.announce(at, &self.me);
        }
        self.settle_group(now, id);
    }

    /// Notifies each user who has not yet joined a direct conversation that this node started. The
    /// notification is a *call token* in this node's presence announcement. Only the called user can
    /// recognize the token.
    pub(super) fn call_others(&mut self, now: Time) {
        let me = self.me.identity.id();
        let waiting = self.groups.values().filter_map(|group| {
            let other = group.other(me)?;
            let is_there = group.follower.people().get(other).is_some_and(|person| person.is_online);
            (!is_there && !group.follower.history().is_empty()).then_some((group.active_ms, other))
        });
        let mut waiting: Vec<(u64, PersonId)> = waiting.collect();
        waiting.sort_unstable_by(|one, other| other.cmp(one));
        waiting.truncate(CALLS_MAX);
        let box_key = |person: PersonId| {
            self.groups
                .values()
                .find_map(|group| group.follower.people().get(person))
                .map(|known| known.box_key)
        };
        let called: Vec<PersonId> = waiting.iter().map(|(_, person)| *person).collect();
        let calls = waiting.into_iter().filter_map(|(_, person)| self.call_of(box_key(person)?));
        let mut calls: Vec<u64> = calls.collect();
        calls.sort_unstable();
        if calls == self.me.calls {
            return;
        }
        let is_new = calls.iter().any(|call| !self.me.calls.contains(call));
        self.me.calls = calls;
        // Announce only in the groups in which one of the called users is known.
        let knows =
            |group: &Group| called.iter().any(|person| group.follower.people().get(*person).is_some());
        let ids: Vec<GroupId> =
            self.groups.iter().filter(|(_, group)| is_new && knows(group)).map(|(id, _)| *id).collect();
        for id in ids {
            self.tell(now, id, News::Presence);
        }
    }

    /// The call token for the user with the key `other`. Only that user and the local user can compute it.
    pub(super) fn call_of(&self, other: BoxKey) -> Option<u64> {
        let mut hash = Sha256::new_with_prefix(b"ovid herd call");
        hash.update(self.me.identity.common_secret(other)?);
        Some(u64::from_be_bytes(*hash.finalize().first_chunk().expect("32 bytes")))
    }
}

/// The cost of signing and sending one packet in a group.
pub(super) const GROUP_COST: usize = 100;
/// During a burst, timestamps may run ahead of the clock. Up to this lead, they are kept increasing across
/// all groups.
const BURST_MS: u64 = 1_000;
/// The retry delay when the log is busy.
const STORE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The maximum number of messages that are waiting to be persisted.
const UNSENT_MAX: usize = 1000;
