//! Decides what a follower of a private group or direct conversation puts into the node's
//! [outbox](Outbox), and what it may retire there.

use std::cmp::Reverse;

use ovid_agent::codec::Encoded as _;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::mail::Class;
use super::{Follower, Me};
use crate::groups::history::covers;
use crate::groups::keys::{Envelope, KeyId};
use crate::groups::message::{Message, MessageId};
use crate::groups::packet::Packet;
use crate::groups::person::PersonId;
use crate::groups::policy::Setting;
use crate::groups::relay::{Outbox, Purpose, Topic};
use crate::groups::stored::read;

const ITEM_SETTINGS_MAX: usize = 100;
const DAY_MS: u64 = 86_400_000;

/// A group's part of the outbox.
struct Post<'a> {
    outbox: &'a mut Outbox,
    topic: Topic,
    envelope: Envelope,
    me: PersonId,
    unix_ms: u64,
}

impl Follower {
    /// Posts the user's settings and undelivered messages, and the keys for them. Returns the latest message
    /// in the outbox.
    pub(in crate::groups) fn post(
        &mut self,
        unix_ms: u64,
        me: &Me,
        topic: Topic,
        outbox: &mut Outbox,
    ) -> Option<MessageId> {
        let envelope = self.encryption.envelope()?.clone();
        let post = &mut Post { outbox, topic, envelope, me: me.identity.id(), unix_ms };
        self.mail.posted_policy = self.policy.fingerprint();
        self.post_settings(post);
        self.post_messages(post);
        self.post_keys(post);
        // A message that has left the history is older than the others.
        post.messages().map(|(id, _)| id).max_by_key(|id| (self.history.get(*id).map(|it| it.time_ms), *id))
    }

    /// Whether the keys in the outbox are addressed to the current members.
    pub(in crate::groups) fn has_posted_policy(&self) -> bool {
        self.mail.posted_policy == self.policy.fingerprint()
    }

    /// Settings have no receipts, and newcomers need them too. An item is therefore retired only if each of
    /// its settings is in a newer item or has been overwritten.
    fn post_settings(&mut self, post: &mut Post<'_>) {
        let own: Vec<Setting> =
            self.policy.all_settings().filter(|it| it.author == post.me).cloned().collect();
        let mut current = Vec::new();
        for part in own.chunks(ITEM_SETTINGS_MAX) {
            let packet = Packet::Settings { settings: part.to_vec(), wants_yours: false }.encoded();
            let slot = post.envelope.slot(Class::Prerequisite as u8, &packet);
            let seal = || self.encryption.seal_packet(packet);
            post.outbox.post((post.topic, slot), Purpose::Settings, post.unix_ms, seal);
            current.push(slot);
        }
        post.outbox.retire(post.topic, |slot, entry| {
            let is_replaced = |packet| {
                matches!(packet, Packet::Settings { settings, .. }
                    if settings.iter().all(|it| self.policy.includes(it, post.unix_ms)))
            };
            entry.purpose == Purpose::Settings
                && !current.contains(&slot)
                && read(post.envelope.open(&entry.body).as_ref()).is_some_and(is_replaced)
        });
    }

    fn post_messages(&mut self, post: &mut Post<'_>) {
        let redated = std::mem::take(&mut self.mail.redated);
        let is_delivered = self.delivered(post.me);
        post.outbox.retire(post.topic, |_, entry| match entry.purpose {
            Purpose::Message { id, .. } => is_delivered(id) || redated.contains(&id),
            _ => false,
        });
        self.enforce_budgets(post);
        let posted: SortedSet<MessageId> = post.messages().map(|(id, _)| id).collect();
        let waiting = self.history.written_by(post.me);
        let waiting = waiting.filter(move |it| !posted.contains(&it.id) && !is_delivered(it.id));
        let (new, mut old): (Vec<&Message>, _) = waiting.partition(|it| !self.has_receipt(it.id));
        // The history for a newcomer, who may never return, must leave room for new messages.
        old.sort_by_key(|message| Reverse(message.place()));
        for (messages, is_new) in [(new, true), (old, false)] {
            for message in messages {
                if !post.outbox.has_room(post.topic, message.size(), is_new) {
                    (self.mail.lacks_room, self.mail.is_blocked) = (true, is_new);
                    return;
                }
                let packet = Packet::Message(message.clone()).encoded();
                let slot = post.envelope.slot(Class::Message as u8, &packet);
                let key = KeyId::of_body(&message.body).filter(|_| is_new);
                let (purpose, seal) =
                    (Purpose::Message { id: message.id, key }, || self.encryption.seal_packet(packet));
                post.outbox.post((post.topic, slot), purpose, message.time_ms, seal);
            }
        }
        (self.mail.lacks_room, self.mail.is_blocked) = (false, false);
    }

    /// Of the messages that some member has confirmed, keeps only the latest for each recipient who lacks
    /// them. A silent member would otherwise take the room that the others need.
    fn enforce_budgets(&self, post: &mut Post<'_>) {
        let confirmed = post.outbox.pending(post.topic).filter_map(|(slot, entry)| match entry.purpose {
            Purpose::Message { id, .. } if self.has_receipt(id) => {
                Some((entry.time_ms, id, slot, entry.size()))
            }
            _ => None,
        });
        let mut confirmed: Vec<_> = confirmed.collect();
        let bytes = confirmed.iter().map(|(.., size)| size).sum();
        let budget = post.outbox.recipient_budget(bytes);
        if bytes <= budget {
            return;
        }
        confirmed.sort_unstable();
        let recipients: Vec<_> = self.confirmed_runs(post.me).collect();
        let (mut used, mut excess) = (vec![0; recipients.len()], SortedSet::new());
        for (_, id, slot, size) in confirmed.into_iter().rev() {
            let mut is_kept = false;
            for (_, used) in recipients.iter().zip(&mut used).filter(|((_, runs), _)| !covers(runs, id)) {
                *used += size;
                is_kept |= *used <= budget;
            }
            excess.extend((!is_kept).then_some(slot));
        }
        post.outbox.retire(post.topic, |slot, _| excess.contains(&slot));
    }

    /// Whether a message that no other member has waits for room in the outbox.
    pub(in crate::groups) fn is_blocked(&self) -> bool {
        self.mail.is_blocked
    }

    /// Whether some messages wait for room in the outbox.
    pub(in crate::groups) fn lacks_room(&self) -> bool {
        self.mail.lacks_room
    }

    /// A member may have joined after a message's key was created, and may never get the mail of the key's
    /// creator or of the founder. The author therefore posts the key for all members, with the settings that
    /// allow the author to write.
    fn post_keys(&mut self, post: &mut Post<'_>) {
        let mut used = SortedMap::<KeyId, u64>::new();
        for (id, key) in post.messages().filter_map(|(id, key)| Some((id, key?))) {
            let latest_ms = used.entry(key).or_default();
            *latest_ms = self.history.get(id).map_or(0, |message| message.time_ms).max(*latest_ms);
        }
        let mut current = SortedMap::new();
        for (&key, &latest_ms) in used.iter().filter(|(key, _)| self.encryption.keys.contains(**key)) {
            // The day renews the item, which would otherwise expire before the messages.
            let version = (key, self.mail.posted_policy, latest_ms / DAY_MS).encoded();
            current.insert(key, post.envelope.slot(Class::Prerequisite as u8, &version));
        }
        for (&key, &slot) in &current {
            post.outbox.post((post.topic, slot), Purpose::Key(key), post.unix_ms, || {
                let grant = self.encryption.grant(&self.policy, key);
                self.encryption.seal_packet(Packet::Grant(self.policy.credentials(post.me), grant).encoded())
            });
        }
        post.outbox.retire(post.topic, |slot, entry| match entry.purpose {
            Purpose::Key(key) => match current.get(&key) {
                Some(newest) => *newest != slot,
                // Keep the current key, or each message would post it again.
                None => !used.contains_key(&key) && !self.encryption.keys.is_current(&self.policy, key),
            },
            _ => false,
        });
    }
}

impl Post<'_> {
    /// The pending messages, with their keys.
    fn messages(&self) -> impl Iterator<Item = (MessageId, Option<KeyId>)> {
        self.outbox.pending(self.topic).filter_map(|(_, entry)| match entry.purpose {
            Purpose::Message { id, key } => Some((id, key)),
            _ => None,
        })
    }
}
