//! Encryption and key requests for a follower (one node's state in one group). Only private groups and direct
//! conversations are encrypted.

use std::net::SocketAddr;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader};
use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;

use super::unread::{KEY_TIMEOUT, Unread};
use super::{Follower, FollowerEvent, Me};
use crate::groups::clock::Moment;
use crate::groups::group::GroupRef;
use crate::groups::history::History;
use crate::groups::keys::{Envelope, KeyId, Keyring, Opened, SealError};
use crate::groups::message::{Content, Message, MessageId, Place};
use crate::groups::packet::Packet;
use crate::groups::person::{Identity, PersonId};
use crate::groups::policy::GroupPolicy;
use crate::groups::secrets::Secrets;

#[derive(Debug)]
pub(super) struct Encryption {
    pub(super) keys: Keyring,
    /// Encrypts every packet between followers.
    envelope: Option<Envelope>,
    secrets: Secrets,
    unread: Unread,
    /// The keys in the last request, and when it was sent.
    requested: SortedSet<KeyId>,
    requested_at: Option<Time>,
    /// The neighbours that have been asked for keys in the current round. All neighbours are asked before
    /// backing off, since perhaps only one of them has the key.
    asked: SortedSet<SocketAddr>,
    /// The time of the next key request. `request_backoff` is the delay after the current round.
    request_at: Option<Time>,
    request_backoff: Duration,
    clean_at: Time,
}

/// The bounds of the backoff between key requests. Requests back off because it is possible that no follower
/// has the key.
const REQUEST_BACKOFF_MIN: Duration = Duration::from_secs(3);
const REQUEST_BACKOFF_MAX: Duration = Duration::from_secs(600);
/// How often unused keys are dropped.
const CLEAN_PERIOD: Duration = Duration::from_secs(3600);

impl Encryption {
    pub(super) fn new(group: &GroupRef, secrets: Secrets) -> Self {
        Self {
            keys: Keyring::new(group.clone()),
            envelope: Envelope::of(group),
            secrets,
            unread: Unread::default(),
            requested: SortedSet::new(),
            requested_at: None,
            asked: SortedSet::new(),
            request_at: None,
            request_backoff: REQUEST_BACKOFF_MIN,
            clean_at: Time::ZERO,
        }
    }

    pub(super) fn restore(&mut self, keys: Option<&Bytes>) {
        if let Some(keys) = keys.and_then(|keys| Reader::new(keys).read_all().ok()) {
            self.keys = keys;
        }
    }

    pub(super) fn seal_packet(&mut self, packet: Vec<u8>) -> Bytes {
        match &self.envelope {
            Some(envelope) => envelope.seal(&packet, self.secrets.fresh()),
            None => packet.into(),
        }
    }

    /// Decrypts a packet. Returns `None` if it is not encrypted for this group, as happens when the sender
    /// was never invited.
    pub(super) fn open_packet(&self, bytes: &Bytes) -> Option<Bytes> {
        self.envelope.as_ref().map_or_else(|| Some(bytes.clone()), |envelope| envelope.open(bytes))
    }

    pub(super) fn envelope(&self) -> Option<&Envelope> {
        self.envelope.as_ref()
    }

    pub(super) fn read(&self, message: &Message) -> Option<Content> {
        self.keys.read(message.id.stream.author, &message.body).content()
    }

    pub(super) fn requester(&self, request: &[u8]) -> Option<PersonId> {
        self.keys.open_request(request).map(|(requester, _)| requester)
    }

    pub(super) fn is_locked(&self, place: Place) -> bool {
        self.unread.is_locked(place)
    }

    /// A request for the missing keys. The same set of keys always yields the same bytes, so a relay stores
    /// no duplicate requests.
    pub(super) fn standing_request(&self, me: &Identity) -> Option<Bytes> {
        let wanted: Vec<KeyId> = self.unread.missing_keys().into_iter().collect();
        if wanted.is_empty() { None } else { self.keys.request(me, &wanted, [0; 32]) }
    }

    /// Encrypts `content` and returns the bodies of the messages to send. The last body holds the content,
    /// and any others distribute a new key.
    pub(super) fn seal(
        &mut self,
        me: &Identity,
        policy: &GroupPolicy,
        content: &Content,
    ) -> Result<Vec<Bytes>, SealError> {
        let Self { keys, secrets, .. } = self;
        let sealed = keys.seal(me, policy, content, &mut || secrets.fresh())?;
        Ok(sealed.keys.into_iter().chain([sealed.body]).collect())
    }

    pub(super) fn answer(&mut self, policy: &GroupPolicy, request: &[u8]) -> Vec<Bytes> {
        let Self { keys, secrets, .. } = self;
        keys.answer(policy, request, &mut || secrets.fresh())
    }

    pub(super) fn grant(&mut self, policy: &GroupPolicy, key: KeyId) -> Bytes {
        self.keys.grant(policy, key, self.secrets.fresh())
    }

    /// Drops the keys that no message needs.
    pub(super) fn clean(&mut self, now: Time, policy: &GroupPolicy, history: &History) {
        if self.envelope.is_some() && self.clean_at <= now {
            self.clean_at = now + CLEAN_PERIOD;
            self.keys.keep_used(policy, history.bodies());
        }
    }

    /// After a restart, finds the messages that could not be shown earlier because a key was missing. The
    /// user's own messages are always shown immediately, so they are not shown again.
    pub(super) fn find_unread(&mut self, at: Moment, me: PersonId, history: &History) {
        let waits_until = at.now + KEY_TIMEOUT;
        for message in history.range(Unbounded, Unbounded) {
            // A message waits if the key of a predecessor is missing. A message older than `KEY_TIMEOUT` may
            // already have been shown, so it does not wait again. A more recent message restarts its wait.
            let age = Duration::from_millis(at.unix_ms.saturating_sub(message.time_ms));
            let must_wait = self.unread.must_wait(message, age < KEY_TIMEOUT);
            self.note_withheld(me, message);
            match self.keys.read(message.id.stream.author, &message.body) {
                Opened::Missing(key) => self.unread.lock(Arc::clone(message), key, waits_until),
                Opened::Content(content) if must_wait => {
                    self.unread.hold(
                        waits_until,
                        message,
                        (message.id.stream.author != me).then_some(content),
                    );
                }
                _ if must_wait => _ = self.unread.hold(waits_until, message, None),
                _ => {}
            }
        }
        self.request_at = (!self.unread.is_unlocked()).then_some(at.now);
    }

    fn note_withheld(&mut self, me: PersonId, message: &Message) {
        if let Some(key) = self.keys.withheld(me, &message.body) {
            self.unread.withhold(key, message.place());
        }
    }

    /// Notes that a message needs a missing key.
    fn lacks_key(&mut self, now: Time, message: &Arc<Message>, key: KeyId) {
        self.unread.lock(Arc::clone(message), key, now + KEY_TIMEOUT);
        // Request a newly missing key soon. Otherwise it would inherit the backoff of older missing keys,
        // which this user may never receive.
        if self.request_at.is_none() || !self.requested.contains(&key) {
            self.reset_backoff(now);
        }
    }

    /// Resets the backoff for the missing keys, for example because a new neighbour has appeared.
    pub(super) fn reset_backoff(&mut self, now: Time) {
        if !self.unread.is_unlocked() {
            let earliest = self.requested_at.map_or(now, |last| now.max(last + REQUEST_BACKOFF_MIN));
            self.request_backoff = REQUEST_BACKOFF_MIN;
            self.request_at = Some(self.request_at.map_or(earliest, |due| due.min(earliest)));
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.request_at.into_iter().chain(self.unread.due_at()).min()
    }
}

impl Follower {
    /// The encoded keyring, for storage.
    pub(crate) fn keys(&self) -> Bytes {
        self.encryption.keys.encoded().into()
    }

    /// The ids of the held-back messages for the caller to persist, or `None` if they have not changed.
    pub(in crate::groups) fn take_held(&mut self, unix_ms: u64) -> Option<Vec<MessageId>> {
        self.encryption.unread.take_held(unix_ms)
    }

    /// Restores the list of held-back messages. Call this after [`Follower::restore`], which cannot tell
    /// which of the waiting messages were already shown.
    pub(in crate::groups) fn restore_held(&mut self, held: Vec<MessageId>) {
        self.encryption.unread.restore_held(held);
    }

    /// The content of a message, if it can be decrypted and is not held back.
    pub(crate) fn read(&self, message: &Message) -> Option<Content> {
        if self.encryption.unread.is_held(message.place()) {
            return None;
        }
        self.encryption.read(message).filter(|content| self.topic_in(content).is_none())
    }

    /// Decrypts the messages that the history has released for display, and emits their events.
    pub(super) fn settle(&mut self, at: Moment, me: &Me) {
        self.revoke_farewell(at, me);
        let mut has_learned = false;
        while let Some(message) = self.history.next_shown() {
            self.mail.has_changed = true;
            let must_wait = self.encryption.unread.must_wait(&message, true);
            let opened = self.encryption.keys.open(&me.identity, message.id.stream.author, &message.body);
            has_learned |= matches!(opened, Opened::Learned(_));
            let content = match opened {
                Opened::Missing(key) => {
                    self.encryption.note_withheld(me.identity.id(), &message);
                    self.encryption.lacks_key(at.now, &message, key);
                    None
                }
                Opened::Content(content) if must_wait && !self.is_fresh(me, message.id) => {
                    self.encryption.unread.hold(at.now + KEY_TIMEOUT, &message, Some(content))
                }
                opened => {
                    if must_wait {
                        self.encryption.unread.hold(at.now + KEY_TIMEOUT, &message, None);
                    }
                    opened.content()
                }
            };
            self.events.push_back(FollowerEvent::Message(message, content));
        }
        if has_learned {
            self.keys_learned(at.now, me);
        }
        if self.encryption.unread.due_at().is_some_and(|due| due <= at.now) {
            self.show_ready(at.now);
        }
    }

    pub(super) fn take_keys(&mut self, now: Time, me: &Me, keys: &[u8]) {
        if !self.encryption.keys.take_answer(&me.identity, keys).is_empty() {
            self.keys_learned(now, me);
        }
    }

    pub(super) fn take_grant(&mut self, now: Time, me: &Me, grant: &[u8]) {
        if !self.encryption.keys.take_grant(&me.identity, grant).is_empty() {
            self.keys_learned(now, me);
        }
    }

    /// Retries the messages that were waiting for a key.
    fn keys_learned(&mut self, now: Time, me: &Me) {
        self.events.push_back(FollowerEvent::Keys);
        self.mail.has_changed = true;
        self.encryption.request_backoff = REQUEST_BACKOFF_MIN;
        let Encryption { keys, unread, request_at, .. } = &mut self.encryption;
        for (message, waits_until) in unread.take_locked() {
            match keys.open(&me.identity, message.id.stream.author, &message.body) {
                Opened::Content(content) => {
                    let no_room = unread.hold(waits_until, &message, Some(content));
                    let shown = no_room.map(|content| FollowerEvent::Message(message, Some(content)));
                    self.events.extend(shown);
                }
                Opened::Missing(key) => unread.lock(message, key, waits_until),
                Opened::Learned(_) | Opened::Damaged => _ = unread.hold(waits_until, &message, None),
            }
        }
        if unread.is_unlocked() {
            *request_at = None;
        }
        self.show_ready(now);
    }

    /// Shows the messages that no longer wait for a key.
    fn show_ready(&mut self, now: Time) {
        let ready = self.encryption.unread.take_ready(now).into_iter();
        let kept = ready.filter(|(message, _)| self.history.get(message.id).is_some());
        self.events.extend(kept.map(|(message, content)| FollowerEvent::Message(message, Some(content))));
    }

    /// Asks a neighbour for the keys that are missing.
    pub(super) fn request_keys(&mut self, at: Moment, me: &Me) {
        if self.encryption.request_at.is_none_or(|due| due > at.now) {
            return;
        }
        let Encryption { keys, unread, secrets, requested, requested_at, asked, .. } = &mut self.encryption;
        // Evicted messages no longer need their keys.
        unread.retain(|place| self.history.get(place.id).is_some());
        let wanted = unread.missing_keys();
        if wanted.is_empty() {
            self.encryption.request_at = None;
            return;
        }
        let list: Vec<KeyId> = wanted.iter().copied().collect();
        let request = keys.request(&me.identity, &list, secrets.fresh());
        (*requested, *requested_at) = (wanted, Some(at.now));
        let neighbour = self.repair.any_neighbour_except(asked);
        asked.extend(neighbour);
        let mut pause = REQUEST_BACKOFF_MIN;
        if self.repair.any_neighbour_except(asked).is_none() {
            asked.clear();
            pause = self.encryption.request_backoff;
            self.encryption.request_backoff = (pause * 2).min(REQUEST_BACKOFF_MAX);
        }
        self.encryption.request_at = Some(at.now + pause);
        if let (Some(request), Some(neighbour)) = (request, neighbour) {
            self.send(neighbour, &Packet::KeyRequest(request));
        }
    }
}

#[cfg(test)]
mod tests {
    use ovid_agent::rng::Rng;

    use super::*;
    use crate::groups::follower::Transmission;
    use crate::groups::group::GroupSecret;
    use crate::groups::history::Limits;
    use crate::groups::message::Kind;

    /// Gives the follower a message that needs the missing key with this `number`. Returns the time of the
    /// next key request.
    fn lacks(follower: &mut Follower, me: &Me, now: Time, number: u8) -> Time {
        let id = MessageId { stream: me.stream(), number: number.into() };
        let message = Message::new(follower.id(), &me.identity, id, 1, Vec::new(), Bytes::new());
        follower.history.accept(now, 1, message.clone()).expect("it is new");
        follower.encryption.lacks_key(now, &Arc::new(message), KeyId([number; 16]));
        follower.encryption.deadline().expect("a key is missing")
    }

    fn follower() -> (Follower, Me) {
        let identity = Identity::of_seed([1; 32]);
        let me = Me { identity, start: 1, nick: "ann".to_owned(), away: None, calls: Vec::new() };
        let group = GroupRef::private("den", me.identity.id(), GroupSecret([7; 32])).expect("a name");
        let (rng, secrets) = (Rng::new(1), Secrets::new([0; 32]));
        (Follower::new(group, Limits::default(), rng, secrets, Time::ZERO), me)
    }

    fn say(follower: &mut Follower, at: Moment, me: &Me, text: &str) -> Vec<Message> {
        follower.introduce(at, me, None).expect("this is the founder");
        let content = Content { kind: Kind::Text, nick: "ann".to_owned(), text: text.to_owned() };
        let messages = follower.write(at, me, &content).expect("the founder may write");
        for message in &messages {
            follower.publish(at, me, message.clone());
        }
        messages
    }

    /// The texts that the follower shows.
    fn shown(follower: &mut Follower) -> Vec<String> {
        let events = std::iter::from_fn(|| follower.next_event());
        let text = |event| match event {
            FollowerEvent::Message(_, content) => content.map(|content| content.text),
            _ => None,
        };
        events.filter_map(text).collect()
    }

    #[test]
    fn the_users_own_reply_is_not_shown_again_after_a_restart() {
        let at = Moment { now: Time::ZERO, unix_ms: 1_000, own_ms: 1_000 };
        let (mut elsewhere, me) = follower();
        let [key, question] = &say(&mut elsewhere, at, &me, "is it?")[..] else { panic!("a key and a text") };
        let (mut here, mut me) = follower();
        me.start = 2;
        // Advance the random stream so that the two followers create different keys.
        here.encryption.secrets.fresh();
        here.history.accept(at.now, at.unix_ms, question.clone()).expect("it is new");
        here.history.release();
        here.settle(at, &me);
        let mut messages = say(&mut here, at, &me, "yes");
        assert_eq!(shown(&mut here), ["yes"], "the key of the question is missing");

        let (mut again, _) = follower();
        messages.push(question.clone());
        again.restore(at, me.identity.id(), Some(&here.keys()), Vec::new(), messages);
        again.history.accept(at.now, at.unix_ms, key.clone()).expect("it is new");
        again.settle(at, &me);
        assert_eq!(shown(&mut again), ["is it?"]);
    }

    #[test]
    fn a_reply_gets_the_full_timeout_however_long_the_key_has_been_missing() {
        let at = |seconds: u64| {
            let unix_ms = 1_000 + seconds * 1_000;
            Moment { now: Time::since_start(Duration::from_secs(seconds)), unix_ms, own_ms: unix_ms }
        };
        let (mut requester, ann) = follower();
        let [key, question] = &say(&mut requester, at(0), &ann, "is it?")[..] else {
            panic!("a key and a text")
        };
        let (mut answerer, mut me) = follower();
        me.start = 2;
        answerer.encryption.secrets.fresh();
        answerer.restore(at(0), me.identity.id(), None, Vec::new(), vec![question.clone()]);
        let answer = say(&mut answerer, at(100), &me, "yes");
        me.start = 3;
        for (restarts, key_at, wanted) in [
            (false, 129, ["is it?", "yes"]),
            (true, 129, ["is it?", "yes"]),
            (false, 130, ["yes", "is it?"]),
            (true, 140, ["yes", "is it?"]),
        ] {
            let (mut reader, _) = follower();
            reader.restore(at(0), me.identity.id(), None, Vec::new(), vec![question.clone()]);
            for message in &answer {
                reader.publish(at(100), &me, message.clone());
            }
            if restarts {
                let (keys, stored) = (reader.keys(), answer.iter().chain([question]).cloned().collect());
                reader = follower().0;
                // Restore as a user other than the author of the reply.
                reader.restore(at(110), Identity::of_seed([2; 32]).id(), Some(&keys), Vec::new(), stored);
                reader.introduce(at(110), &me, None).expect("this is the founder");
            }
            reader.timeout(at(key_at), &me);
            reader.publish(at(key_at), &me, key.clone());
            assert_eq!(shown(&mut reader), wanted, "restarts: {restarts}, the key comes after {key_at} s");
        }
    }

    #[test]
    fn all_neighbours_are_asked_for_a_key_before_backing_off() {
        let (mut follower, me) = follower();
        let neighbours: SortedSet<SocketAddr> = (1..=5).map(|host| ([10, 0, 0, host], 1).into()).collect();
        for neighbour in &neighbours {
            follower.repair.link_up(*neighbour);
        }
        let mut now = lacks(&mut follower, &me, Time::ZERO, 1);
        for _ in 0..3 {
            let mut asked = SortedSet::new();
            for _ in &neighbours {
                follower.request_keys(Moment { now, unix_ms: 1, own_ms: 1 }, &me);
                now = follower.encryption.deadline().expect("it is still missing");
                while let Some(sent) = follower.next_transmission() {
                    let Transmission::To(neighbour, _) = sent else { panic!("{sent:?}") };
                    asked.insert(neighbour);
                }
            }
            assert_eq!(asked, neighbours);
        }
        assert!(now < Time::since_start(REQUEST_BACKOFF_MIN * 20));
    }

    #[test]
    fn an_unavailable_key_does_not_delay_requests_for_others() {
        let (mut follower, me) = follower();
        let mut now = lacks(&mut follower, &me, Time::ZERO, 1);
        for _ in 0..9 {
            follower.request_keys(Moment { now, unix_ms: 1, own_ms: 1 }, &me);
            now = follower.encryption.deadline().expect("it is still missing");
        }
        let last = follower.encryption.requested_at.expect("it was requested");
        assert!(now > last + REQUEST_BACKOFF_MAX / 2);
        assert_eq!(lacks(&mut follower, &me, last + REQUEST_BACKOFF_MIN, 2), last + REQUEST_BACKOFF_MIN);
    }
}
