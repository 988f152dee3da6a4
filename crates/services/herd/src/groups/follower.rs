//! A *follower* is one node's state in one group. It accepts messages, sends its neighbours the messages that
//! they lack, and tracks who is online.
//!
//! The followers of a group form one overlay, over which new messages are broadcast. In addition, each
//! follower runs anti-entropy with a random neighbour: each of the two sends what the other lacks
//! ([`repair`]). A node that was offline therefore receives every message that any follower still has.
//!
//! Most anti-entropy rounds end after two packets, because the fingerprints (hashes) of the two histories
//! match. Otherwise the neighbours exchange inventories of their messages. Authors number their messages, so
//! an inventory is a short list of ranges even if a few messages are missing.

mod encryption;
mod inputs;
mod mail;
mod posting;
mod repair;
#[cfg(test)]
mod tests;
mod topic;
mod unread;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use thiserror::Error;

use self::encryption::Encryption;
use self::mail::Mail;
pub(super) use self::mail::Receipts;
use self::repair::Repair;
use super::clock::Moment;
use super::group::{GroupRef, Invitation};
use super::history::{AHEAD_MS_MAX, History, Limits};
use super::keys::SealError;
use super::message::{AFTER_MAX, Content, GroupId, Message, MessageId, Place, Stream, TEXT_BYTES_MAX};
use super::packet::Packet;
use super::person::{Identity, PersonId};
use super::policy::{self, GroupPolicy, PolicyChange, PolicyError, Setting};
use super::presence::{Change, People, Presence};
use super::secrets::Secrets;

/// The local user, as presented to other nodes.
#[derive(Clone, Debug)]
pub(crate) struct Me {
    pub identity: Identity,
    /// The incarnation: a number that is different each time any of the user's nodes starts.
    pub start: u64,
    pub nick: String,
    pub away: Option<String>,
    /// One *call token* for each user with whom the local user wants to open a direct conversation. Only the
    /// two users of that conversation can compute the token.
    pub calls: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct Follower {
    group: GroupRef,
    id: GroupId,
    history: History,
    policy: GroupPolicy,
    encryption: Encryption,
    people: People,
    repair: Repair,
    mail: Mail,
    /// The number of messages that this node has written.
    written: u64,
    /// How many of the `written` messages date from before the user last left the group.
    written_before: u64,
    last_own: Option<Place>,
    /// The time of the next announcement of the user's presence.
    announce_at: Time,
    expire_at: Time,
    sends: VecDeque<Transmission>,
    events: VecDeque<FollowerEvent>,
    counts: Counts,
}

/// Counts of rejected input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub forged: u64,
    pub from_future: u64,
    pub misunderstood: u64,
    /// Messages from users who lack permission to write.
    pub forbidden: u64,
}

/// A packet to send over the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Transmission {
    ToAll(Bytes),
    To(SocketAddr, Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FollowerEvent {
    /// A new message. The node must persist it. If the content is `Some`, the node must also show it.
    Message(Arc<Message>, Option<Content>),
    People(Change),
    /// The keys of a private group have changed and must be persisted.
    Keys,
    /// The group's settings have changed and must be persisted. The list holds the user-visible changes.
    Charter(Vec<policy::Change>),
    /// A user wants to open direct conversations. Each call token is recognized only by the user who is being
    /// called.
    Calls(PersonId, Vec<u64>),
    /// Another node's Unix time in milliseconds.
    Clock(SocketAddr, u64),
}

/// Why a message cannot be written to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum WriteError {
    #[error("there is nothing to send")]
    Empty,
    #[error("a message is limited to {TEXT_BYTES_MAX} bytes, but this one has {0}")]
    Long(usize),
    #[error("you may not write to this group")]
    Forbidden,
    #[error("{0}")]
    NotSealed(#[from] SealError),
}

impl Follower {
    pub(crate) fn new(group: GroupRef, limits: Limits, rng: Rng, secrets: Secrets, now: Time) -> Self {
        let id = group.id();
        Self {
            history: History::new(id, limits),
            policy: GroupPolicy::new(group.clone()),
            encryption: Encryption::new(&group, secrets),
            people: People::default(),
            repair: Repair::new(rng, now),
            mail: Mail::default(),
            written: 0,
            written_before: 0,
            last_own: None,
            announce_at: now,
            expire_at: now + EXPIRE_PERIOD,
            sends: VecDeque::new(),
            events: VecDeque::new(),
            counts: Counts::default(),
            group,
            id,
        }
    }

    pub(crate) fn group(&self) -> &GroupRef {
        &self.group
    }

    #[cfg(test)]
    pub(crate) fn id(&self) -> GroupId {
        self.id
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    pub(crate) fn policy(&self) -> &GroupPolicy {
        &self.policy
    }

    pub(crate) fn people(&self) -> &People {
        &self.people
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether this follower has a link to another follower.
    pub(crate) fn has_neighbours(&self) -> bool {
        self.repair.has_neighbours()
    }

    /// How many messages this node has written to the group.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    /// Resumes the message numbering of a group that the node left earlier, so that no number is reused.
    pub(crate) fn resume_after(&mut self, written: u64) {
        self.written = written;
        self.written_before = written;
    }

    /// Restores the state that was stored before a restart.
    pub(crate) fn restore(
        &mut self,
        at: Moment,
        me: PersonId,
        keys: Option<&Bytes>,
        settings: Vec<Setting>,
        messages: Vec<Message>,
    ) {
        self.encryption.restore(keys);
        // Skip the timestamp check: stored settings are valid even if the local clock is wrong now.
        self.policy.merge(settings, u64::MAX);
        self.history.restore(at.unix_ms, messages);
        self.encryption.find_unread(at, me, &self.history);
    }

    /// Creates and signs a message. In a private group, it may be preceded by messages that distribute a new
    /// key. The caller must persist the messages and then call [`Follower::publish`] for each.
    pub(crate) fn write(
        &mut self,
        at: Moment,
        me: &Me,
        content: &Content,
    ) -> Result<Vec<Message>, WriteError> {
        if content.text.is_empty() {
            return Err(WriteError::Empty);
        }
        if content.text.len() > TEXT_BYTES_MAX {
            return Err(WriteError::Long(content.text.len()));
        }
        if !self.policy.may_write(me.identity.id(), at.unix_ms) {
            return Err(WriteError::Forbidden);
        }
        let bodies = self.encryption.seal(&me.identity, &self.policy, content)?;
        if bodies.len() > 1 {
            self.events.push_back(FollowerEvent::Keys);
        }
        Ok(bodies.into_iter().map(|body| self.sign(at, me, body)).collect())
    }

    /// Applies and broadcasts a policy change, if the user is allowed to make it.
    pub(crate) fn change_policy(
        &mut self,
        at: Moment,
        me: &Me,
        change: PolicyChange,
    ) -> Result<(), PolicyError> {
        self.publish_settings(at, self.policy.set(&me.identity, at.unix_ms, change)?);
        Ok(())
    }

    pub(super) fn publish_settings(&mut self, at: Moment, settings: Vec<Setting>) {
        self.take_settings(at, settings.clone());
        self.send_to_all(&Packet::Settings { settings, wants_yours: false });
    }

    /// Makes the user a member of a private group, either as its founder or as the holder of an invitation.
    pub(crate) fn introduce(
        &mut self,
        at: Moment,
        me: &Me,
        invitation: Option<&Invitation>,
    ) -> Result<(), PolicyError> {
        let setting = self.policy.introduce(&me.identity, at.unix_ms, &me.nick, invitation)?;
        self.publish_settings(at, vec![setting]);
        Ok(())
    }

    /// Handles a clock correction by re-signing the user's wrongly dated messages with the corrected time.
    /// Messages with an impossibly old timestamp are always re-signed. Messages and settings dated in the
    /// future are re-signed only if `is_sure` is set, meaning that the correction is trusted. The caller must
    /// persist the returned messages and then call [`Follower::publish`] for each.
    pub(crate) fn clock_corrected(&mut self, at: Moment, me: &Me, is_sure: bool) -> Vec<Message> {
        let latest_ms = if is_sure { at.unix_ms + AHEAD_MS_MAX } else { u64::MAX };
        let settings = if is_sure { self.policy.set_again(&me.identity, at.unix_ms) } else { Vec::new() };
        if !settings.is_empty() {
            self.publish_settings(at, settings);
        }
        let messages = self.history.take_back(me.identity.id(), latest_ms);
        self.mail
            .redated
            .extend(messages.iter().map(|message| message.id).filter(|_| self.group.is_sealed()));
        self.last_own = None;
        // Messages that were rejected under the old time may be acceptable now.
        self.repair.reset_backoff(at.now);
        messages.iter().map(|message| self.sign(at, me, message.body.clone())).collect()
    }

    /// Whether the user has just written this message, and therefore expects to see it immediately.
    fn is_fresh(&self, me: &Me, id: MessageId) -> bool {
        id.stream == me.stream() && id.number > self.written_before
    }

    fn sign(&mut self, at: Moment, me: &Me, body: Bytes) -> Message {
        let (mut after, mut time_ms) = self.history.heads(at.unix_ms);
        // The heads are the messages that have no successor in the history yet. They omit this node's
        // previous message while it is still being persisted, so add it as a predecessor explicitly.
        if let Some(last) = self.last_own.filter(|last| self.history.get(last.id).is_none()) {
            after.truncate(AFTER_MAX - 1);
            after.push(last);
            time_ms = time_ms.max(last.time_ms + 1);
        }
        self.written += 1;
        let id = MessageId { stream: me.stream(), number: self.written };
        let message = Message::new(self.id, &me.identity, id, time_ms.max(at.unix_ms), after, body);
        self.last_own = Some(message.place());
        message
    }

    /// Broadcasts a local message and adds it to the history.
    pub(crate) fn publish(&mut self, at: Moment, me: &Me, message: Message) {
        self.send_to_all(&Packet::Message(message.clone()));
        // Accept the message even if the clock has been set back since it was written.
        let at = Moment { unix_ms: at.unix_ms.max(message.time_ms), ..at };
        self.take(at, message, false);
        self.settle(at, me);
    }

    /// Notes that a local message could not be persisted, so that the next message does not list it as a
    /// predecessor.
    pub(crate) fn not_written(&mut self, id: MessageId) {
        self.last_own.take_if(|last| last.id == id);
    }

    /// Broadcasts the user's presence, for example after a change of nickname or away status.
    pub(crate) fn announce(&mut self, at: Moment, me: &Me) {
        // A long period is fine without neighbours, because the first link triggers an announcement.
        let period = if self.repair.has_neighbours() { self.people.period() } else { PERIOD_ALONE };
        self.announce_at = at.now + period;
        let lasts = period * 5 / 2 + period / 4;
        self.broadcast_presence(at, me, u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
        self.broadcast_join_request(me);
    }

    /// Announces that the user is leaving.
    pub(crate) fn leave(&mut self, at: Moment, me: &Me) {
        self.broadcast_presence(at, me, 0);
    }

    /// Ends the user's membership of a private group. Returns the settings that the members must learn.
    pub(super) fn resign(&mut self, at: Moment, me: &Me) -> Option<Vec<Setting>> {
        let person = me.identity.id();
        if !self.group.is_private() {
            return None;
        }
        // Members refuse the messages that are dated after the departure.
        let written = self.history.written_by(person).map(|message| message.time_ms);
        let settings = self.policy.departure(&me.identity, written.fold(at.unix_ms, u64::max));
        self.publish_settings(at, settings.clone());
        Some(settings)
    }

    /// Takes back a farewell that is not final, since the user still follows the group on this machine.
    fn revoke_farewell(&mut self, at: Moment, me: &Me) {
        let person = me.identity.id();
        if self.policy.has_left(person) && self.policy.resigned_at_ms(person).is_none() {
            // This fails only for a user who is not listed.
            let _ = self.introduce(at, me, None);
        }
    }

    fn broadcast_presence(&mut self, at: Moment, me: &Me, lasts_ms: u64) {
        let known = self.people.get(me.identity.id()).and_then(|person| person.said_by(me.start));
        // Ignore a previous announcement that is dated in the future, since the other followers have rejected
        // it.
        let known = known.filter(|known| known.time_ms <= at.unix_ms + AHEAD_MS_MAX);
        let what = Presence {
            from: me.stream(),
            nick: me.nick.clone(),
            box_key: me.identity.box_key(),
            away: me.away.clone(),
            calls: me.calls.clone(),
            time_ms: at.unix_ms.max(known.map_or(0, |known| known.time_ms + 1)),
            lasts_ms,
            signature: [0; 64],
        };
        let presence = Presence::new(self.id, &me.identity, what);
        self.send_to_all(&Packet::Presence(presence.clone()));
        self.events.extend(self.people.accept(at.unix_ms, presence).map(FollowerEvent::People));
    }
}

impl Me {
    pub(crate) fn stream(&self) -> Stream {
        Stream { author: self.identity.id(), start: self.start }
    }
}

const EXPIRE_PERIOD: Duration = Duration::from_secs(5);
/// How often a node without neighbours announces its presence and expires old state.
const PERIOD_ALONE: Duration = Duration::from_mins(30);
