//! Delivery receipts and store-and-forward mail for private groups and direct conversations.
//!
//! A *receipt* is a reader's signed list of the messages that it has stored on disk and can decrypt. *Mail*
//! is the data that a follower stores at its relays, for other followers that are never online at the same
//! time. The user's settings and messages go through the outbox ([`posting`](super::posting)). The rest of
//! the mail describes the follower's current state: a receipt, a key request, and responses to such requests.

use std::collections::VecDeque;
use std::ops::Bound::Unbounded;
use std::sync::Arc;

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::{Follower, Me};
use crate::groups::clock::Moment;
use crate::groups::group::Access;
use crate::groups::history::{Run, covers, runs_of};
use crate::groups::keys::Envelope;
use crate::groups::message::{Message, MessageId};
use crate::groups::packet::{Packet, Signed};
use crate::groups::person::PersonId;
use crate::groups::policy::Role;
use crate::groups::relay::Slot;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Mail {
    /// For each reader, the local user's messages that the reader has confirmed.
    receipts: Receipts,
    has_new_receipts: bool,
    /// The contents of the last receipt that this follower signed. `receipt` is the last one that it
    /// published.
    signed: Vec<Run>,
    pub(super) receipt: Option<Signed<Vec<Run>>>,
    /// The latest key requests that arrived by mail, as (requester, request, responses). The list of
    /// responses is empty until the request can be answered.
    answers: VecDeque<(PersonId, Bytes, Vec<Bytes>)>,
    pub(super) has_changed: bool,
    /// The fingerprint of the policy when mail was last posted.
    pub(super) posted_policy: u64,
    /// The messages that were replaced after a clock correction, and may still be in the outbox.
    pub(super) redated: Vec<MessageId>,
    pub(super) lacks_room: bool,
    pub(super) is_blocked: bool,
    pub(super) sender: Option<PersonId>,
}

pub(in crate::groups) type Receipts = SortedMap<PersonId, Vec<Run>>;

/// The kinds of mail items, in the order in which a reader needs them.
#[derive(Clone, Copy)]
pub(super) enum Class {
    /// Settings and grants.
    Prerequisite,
    Keys,
    Message,
    Receipt,
    KeyRequest,
}

const RECEIPT: &[u8] = b"ovid herd receipt";
/// The maximum number of runs (ranges of message numbers) in a receipt. The newest streams take priority. An
/// author accumulates up to `CONFIRMED_RUNS_MAX` runs from each reader's receipts.
const RECEIPT_RUNS_MAX: usize = 128;
const CONFIRMED_RUNS_MAX: usize = 1_024;
const READERS_MAX: usize = 1_024;
/// How many key requests are kept in total. `USER_REQUESTS_MAX` allows several per user, because a user may
/// have several machines.
const REQUESTS_MAX: usize = 32;
const USER_REQUESTS_MAX: usize = 3;

impl Follower {
    /// For one of the local user's messages, returns how many other users have confirmed it and how many
    /// members have not.
    pub(in crate::groups) fn readers(&self, id: MessageId) -> (usize, usize) {
        (self.mail.receipts.values().filter(|runs| covers(runs, id)).count(), self.lacking(id).count())
    }

    /// The recipients who have not confirmed one of the local user's messages.
    pub(in crate::groups) fn lacking(&self, id: MessageId) -> impl Iterator<Item = PersonId> {
        self.confirmed_runs(id.stream.author)
            .filter(move |(_, runs)| !covers(runs, id))
            .map(|(person, _)| person)
    }

    /// Each recipient of the local user's messages, with the messages that the recipient has confirmed.
    pub(super) fn confirmed_runs(&self, me: PersonId) -> impl Iterator<Item = (PersonId, &[Run])> {
        let pair = match self.group.access() {
            Access::Direct { people, .. } => Some([people.0, people.1]),
            _ => None,
        };
        let members = self.policy.members().keys().copied();
        let others = pair.into_iter().flatten().chain(members).filter(move |it| *it != me);
        others.map(|person| (person, self.mail.receipts.get(&person).map_or(&[][..], Vec::as_slice)))
    }

    pub(in crate::groups) fn has_receipt(&self, id: MessageId) -> bool {
        self.mail.receipts.values().any(|runs| covers(runs, id))
    }

    /// Returns a test for whether a message has a receipt, and all other members have confirmed it.
    pub(super) fn delivered(&self, me: PersonId) -> impl Fn(MessageId) -> bool {
        // Most members have confirmed the same messages.
        let distinct: SortedSet<&[Run]> = self.confirmed_runs(me).map(|(_, runs)| runs).collect();
        move |id| distinct.iter().all(|runs| covers(runs, id)) && self.has_receipt(id)
    }

    /// The unencrypted items that describe this follower's state, by the rank of the items that they replace.
    /// A follower that has just started has no receipt or responses yet, so it leaves the old ones in place.
    pub(in crate::groups) fn state_mail(&self, me: &Me) -> Vec<(u8, SortedMap<Slot, Vec<u8>>)> {
        let Some(envelope) = self.encryption.envelope() else { return Vec::new() };
        let answers = self.mail.answers.iter().flat_map(|(.., answers)| answers);
        let keys: Vec<_> = answers.map(|keys| Packet::Keys(keys.clone()).encoded()).collect();
        let receipt = self.mail.receipt.iter().map(|it| Packet::Receipt(it.clone()).encoded()).collect();
        let request = self.encryption.standing_request(&me.identity).into_iter();
        let request = request.map(|request| Packet::KeyRequest(request).encoded()).collect();
        let known =
            [(Class::Keys, keys), (Class::Receipt, receipt)].into_iter().filter(|it| !it.1.is_empty());
        let slots = |(class, packets): (Class, Vec<Vec<u8>>)| {
            (class as u8, packets.into_iter().map(|it| (envelope.slot(class as u8, &it), it)).collect())
        };
        known.chain([(Class::KeyRequest, request)]).map(slots).collect()
    }

    /// The user whom the last broadcast or item of mail names as its sender. The name is not verified.
    pub(in crate::groups) fn sender(&self) -> Option<PersonId> {
        self.mail.sender
    }

    /// The slot in which the relays hold a message.
    pub(in crate::groups) fn slot_of(&self, message: &Message) -> Option<Slot> {
        let packet = Packet::Message(message.clone()).encoded();
        Some(self.encryption.envelope()?.slot(Class::Message as u8, &packet))
    }

    pub(in crate::groups) fn envelope(&self) -> Option<&Envelope> {
        self.encryption.envelope()
    }

    /// Handles an item that a relay has held.
    pub(in crate::groups) fn received_mail(&mut self, at: Moment, me: &Me, bytes: &Bytes) {
        match self.read_packet(at, me, bytes) {
            Some(Packet::Message(message)) if !self.has_own_copy(me, &message) => {
                self.take(at, message, true);
            }
            Some(Packet::Settings { settings, .. }) => self.take_settings(at, settings),
            Some(Packet::Keys(keys)) => self.take_keys(at.now, me, &keys),
            Some(Packet::KeyRequest(request)) => self.keep_request(request),
            _ => {}
        }
        self.settle(at, me);
    }

    /// Whether the user wrote a message and the history has it, possibly re-signed after a clock correction.
    /// The original stays at the relay if a lost or copied folder posted it. A node that starts with the same
    /// wrong clock would otherwise show it and send it again at each start. Encrypted bodies are unique.
    fn has_own_copy(&self, me: &Me, message: &Message) -> bool {
        let is_copy = |it: &Arc<Message>| it.body == message.body && it.id.stream.author == me.identity.id();
        message.id.stream.author == me.identity.id()
            && (self.history.get(message.id).is_some() || self.history.messages().any(is_copy))
    }

    /// Stores a key request if it is authentic. Anyone who was ever invited can send one, so requests from
    /// non-members are evicted first.
    fn keep_request(&mut self, request: Bytes) {
        if self.mail.answers.iter().any(|(_, known, _)| *known == request) {
            return;
        }
        let Some(requester) = self.encryption.requester(&request) else { return };
        let answers = &mut self.mail.answers;
        answers.push_back((requester, request, Vec::new()));
        if answers.iter().filter(|(of, ..)| *of == requester).count() > USER_REQUESTS_MAX {
            answers.remove(answers.iter().position(|(of, ..)| *of == requester).unwrap_or(0));
        } else if answers.len() > REQUESTS_MAX {
            answers.remove(
                answers.iter().position(|(of, ..)| self.policy.role(*of) == Role::Outsider).unwrap_or(0),
            );
        }
        self.mail.has_changed = true;
    }

    /// Retries the unanswered key requests, since a requester may have become a member in the meantime.
    pub(in crate::groups) fn answer_requests(&mut self) {
        for (_, request, answers) in self.mail.answers.iter_mut().filter(|(.., answers)| answers.is_empty()) {
            *answers = self.encryption.answer(&self.policy, request);
        }
    }

    /// Whether the mail may have changed since the last call.
    pub(in crate::groups) fn take_mail_change(&mut self) -> bool {
        std::mem::take(&mut self.mail.has_changed) && self.group.is_sealed()
    }

    /// Signs a receipt if more messages have become readable. The caller must wait until they are on disk,
    /// and then call [`Follower::publish_receipt`].
    pub(in crate::groups) fn sign_receipt(&mut self, me: &Me) -> Option<Signed<Vec<Run>>> {
        let readable = self.history.range(Unbounded, Unbounded).filter(|message| {
            message.id.stream.author != me.identity.id() && !self.encryption.is_locked(message.place())
        });
        let mut ids: Vec<MessageId> = readable.map(|message| message.id).collect();
        ids.sort_unstable();
        let runs = latest(runs_of(ids), RECEIPT_RUNS_MAX);
        if runs == self.mail.signed {
            return None;
        }
        self.mail.signed.clone_from(&runs);
        Some(Signed::new(RECEIPT, self.id, &me.identity, runs))
    }

    pub(in crate::groups) fn publish_receipt(&mut self, receipt: Signed<Vec<Run>>) {
        self.mail.receipt = Some(receipt);
        self.mail.has_changed = true;
        self.broadcast_receipt();
    }

    pub(super) fn broadcast_receipt(&mut self) {
        if let Some(receipt) = self.mail.receipt.clone() {
            self.send_to_all(&Packet::Receipt(receipt));
        }
    }

    pub(super) fn take_receipt(&mut self, me: PersonId, receipt: &Signed<Vec<Run>>) {
        let (reader, receipts) = (receipt.author, &mut self.mail.receipts);
        let has_room = receipts.len() < READERS_MAX || receipts.contains_key(&reader);
        if reader == me || !has_room || !self.group.is_sealed() || self.policy.role(reader) == Role::Outsider
        {
            return;
        }
        let known = receipts.get(&reader).map_or(&[][..], Vec::as_slice);
        let new = receipt.content.iter().take(RECEIPT_RUNS_MAX).filter(|run| run.stream.author == me);
        let runs = latest(merged(known.iter().chain(new).copied().collect()), CONFIRMED_RUNS_MAX);
        if runs == known {
            return;
        }
        if receipt.is_genuine(RECEIPT, self.id) {
            receipts.insert(reader, runs);
            (self.mail.has_new_receipts, self.mail.has_changed) = (true, true);
        } else {
            self.counts.forged += 1;
        }
    }

    /// The encoded receipts, if they have changed since the last call.
    pub(in crate::groups) fn take_receipts(&mut self) -> Option<Bytes> {
        std::mem::take(&mut self.mail.has_new_receipts).then(|| self.mail.receipts.encoded().into())
    }

    pub(in crate::groups) fn restore_receipts(&mut self, receipts: Receipts) {
        self.mail.receipts = receipts;
    }
}

/// Sorts runs, and joins those that overlap or touch.
fn merged(mut runs: Vec<Run>) -> Vec<Run> {
    runs.sort_unstable();
    runs.dedup_by(|next, run| {
        let touches = next.stream == run.stream && next.first <= run.last.saturating_add(1);
        if touches {
            run.last = run.last.max(next.last);
        }
        touches
    });
    runs
}

/// Keeps the runs of the most recently started streams, sorted.
fn latest(mut runs: Vec<Run>, count: usize) -> Vec<Run> {
    runs.sort_unstable_by_key(|run| std::cmp::Reverse((run.stream.start, run.first, run.stream.author)));
    runs.truncate(count);
    runs.sort_unstable();
    runs
}
