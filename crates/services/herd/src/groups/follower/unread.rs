//! Holds back messages whose decryption key is missing, and the messages that depend on them.
//!
//! A reply must not be shown before its parent, so the successors of an undecryptable message wait for its
//! key. The wait has a timeout, because this user may never receive some keys. Each message's timeout starts
//! when that message arrives, no matter how long the key has been missing.

use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use crate::groups::keys::KeyId;
use crate::groups::message::{Content, Message, MessageId, Place};

#[derive(Debug, Default)]
pub(super) struct Unread {
    /// The *locked* messages: those whose key is missing.
    locked: SortedMap<Place, Locked>,
    /// The messages that depend on a locked message.
    behind: SortedMap<Place, Behind>,
    /// The earliest time at which a dependent message times out.
    due_at: Option<Time>,
    /// The last result of [`Unread::take_held`].
    stored: Vec<MessageId>,
    /// The keys that the user is not entitled to, with the messages that distribute them.
    withheld: SortedMap<KeyId, Place>,
}

#[derive(Debug)]
struct Locked {
    message: Arc<Message>,
    key: KeyId,
    /// The timeout that applies if this message's own key arrives while a predecessor's key is still missing.
    waits_until: Time,
}

#[derive(Debug)]
struct Behind {
    message: Arc<Message>,
    /// `None` if there is nothing to show, because the message carries a key or the local user wrote it. The
    /// message's successors still have to wait.
    content: Option<Content>,
    waits_until: Time,
}

/// How long a message waits for a predecessor's key.
pub(super) const KEY_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of waiting messages. Further locked messages are not tracked. Once their keys arrive,
/// they can be read in the history but are not shown as new.
const UNREAD_MAX: usize = 10_000;
/// The maximum length of the persisted list of held-back messages. It is small because each change rewrites
/// the list. After a restart, older held-back messages can be read in the history but are not shown as new.
const STORED_MAX: usize = 100;

impl Unread {
    /// Notes that a message needs a missing key.
    pub(super) fn lock(&mut self, message: Arc<Message>, key: KeyId, waits_until: Time) {
        if self.withheld.contains_key(&key) && self.must_wait(&message, true) {
            // Its successors do not wait for this key, but they do wait for its predecessors.
            self.hold(waits_until, &message, None);
        }
        if self.locked.len() < UNREAD_MAX {
            self.locked.insert(message.place(), Locked { message, key, waits_until });
        }
    }

    /// Notes that the key in the message at `place` will never arrive, so that nothing waits for it.
    pub(super) fn withhold(&mut self, key: KeyId, place: Place) {
        if self.withheld.len() < UNREAD_MAX {
            self.withheld.insert(key, place);
        }
    }

    /// Whether a message must wait for a predecessor. A predecessor in `behind` always makes it wait. A
    /// locked predecessor does so only if `waits_for_keys` is set, and its key is not withheld.
    pub(super) fn must_wait(&self, message: &Message, waits_for_keys: bool) -> bool {
        let expects_key =
            |place| self.locked.get(place).is_some_and(|it| !self.withheld.contains_key(&it.key));
        message
            .after
            .iter()
            .any(|place| self.behind.contains_key(place) || (waits_for_keys && expects_key(place)))
    }

    /// Holds a message back. If the queue is full, returns the content instead, to be shown immediately.
    pub(super) fn hold(
        &mut self,
        waits_until: Time,
        message: &Arc<Message>,
        content: Option<Content>,
    ) -> Option<Content> {
        if self.behind.len() >= UNREAD_MAX {
            return content;
        }
        self.note_due(waits_until, message);
        self.behind.insert(message.place(), Behind { message: Arc::clone(message), content, waits_until });
        None
    }

    fn note_due(&mut self, waits_until: Time, message: &Message) {
        if message.after.iter().any(|before| self.locked.contains_key(before)) {
            self.due_at = Some(self.due_at.map_or(waits_until, |due| due.min(waits_until)));
        }
    }

    pub(super) fn is_locked(&self, place: Place) -> bool {
        self.locked.contains_key(&place)
    }

    /// Whether a message has been decrypted but is held back.
    pub(super) fn is_held(&self, place: Place) -> bool {
        self.behind.get(&place).is_some_and(|behind| behind.content.is_some())
    }

    /// Returns the ids of the recent held-back messages, or `None` if they have not changed. Messages older
    /// than `KEY_TIMEOUT` are omitted, because they do not resume waiting after a restart.
    pub(super) fn take_held(&mut self, unix_ms: u64) -> Option<Vec<MessageId>> {
        let is_recent =
            |place: &Place| Duration::from_millis(unix_ms.saturating_sub(place.time_ms)) < KEY_TIMEOUT;
        let recent = self.behind.iter().rev().take_while(|(place, _)| is_recent(place));
        let held = recent.filter(|(_, behind)| behind.content.is_some()).take(STORED_MAX);
        let held: Vec<MessageId> = held.map(|(place, _)| place.id).collect();
        (held != self.stored).then(|| {
            self.stored.clone_from(&held);
            held
        })
    }

    /// After a restart, discards the content of the waiting messages that are not in `held`, because they
    /// have already been shown.
    pub(super) fn restore_held(&mut self, held: Vec<MessageId>) {
        let ids: SortedSet<&MessageId> = held.iter().collect();
        for (_, behind) in self.behind.iter_mut().filter(|(place, _)| !ids.contains(&place.id)) {
            behind.content = None;
        }
        self.stored = held;
    }

    /// Removes the locked messages so that the caller can retry them.
    pub(super) fn take_locked(&mut self) -> Vec<(Arc<Message>, Time)> {
        let locked = std::mem::take(&mut self.locked);
        locked.into_values().map(|locked| (locked.message, locked.waits_until)).collect()
    }

    /// Removes the messages that no longer need to wait, and returns them in order.
    pub(super) fn take_ready(&mut self, now: Time) -> Vec<(Arc<Message>, Content)> {
        let mut ready = Vec::new();
        self.due_at = None;
        // Predecessors sort first, so one pass is enough.
        for place in self.behind.keys().copied().collect::<Vec<_>>() {
            let Behind { message, waits_until, .. } = &self.behind[&place];
            let (message, waits_until) = (Arc::clone(message), *waits_until);
            if !self.must_wait(&message, waits_until > now) {
                let content = self.behind.remove(&place).and_then(|behind| behind.content);
                ready.extend(content.map(|content| (message, content)));
            } else if waits_until > now {
                self.note_due(waits_until, &message);
            }
        }
        ready
    }

    /// Forgets messages that are no longer in the history.
    pub(super) fn retain(&mut self, is_kept: impl Fn(Place) -> bool) {
        self.locked.retain(|place, _| is_kept(*place));
        self.behind.retain(|place, _| is_kept(*place));
        self.withheld.retain(|_, place| is_kept(*place));
    }

    pub(super) fn missing_keys(&self) -> SortedSet<KeyId> {
        self.locked.values().map(|locked| locked.key).collect()
    }

    /// Whether no key is missing.
    pub(super) fn is_unlocked(&self) -> bool {
        self.locked.is_empty()
    }

    /// The time at which [`Unread::take_ready`] must be called, unless a key arrives first.
    pub(super) fn due_at(&self) -> Option<Time> {
        self.due_at
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::groups::message::{GroupId, Kind, Stream};
    use crate::groups::person::Identity;

    const KEY: KeyId = KeyId([1; 16]);

    /// Creates a message with this number and these predecessors.
    fn message(number: u64, after: &[&Arc<Message>]) -> Arc<Message> {
        let author = Identity::of_seed([1; 32]);
        let id = MessageId { stream: Stream { author: author.id(), start: 1 }, number };
        let after = after.iter().map(|before| before.place()).collect();
        Arc::new(Message::new(GroupId([0; 32]), &author, id, number, after, Bytes::new()))
    }

    fn text(text: &str) -> Content {
        Content { kind: Kind::Text, nick: "ann".to_owned(), text: text.to_owned() }
    }

    fn ready(unread: &mut Unread, now: Time) -> Vec<u64> {
        unread.take_ready(now).iter().map(|(message, _)| message.id.number).collect()
    }

    /// Four messages: a question whose key is missing, a new key, and two replies that use the new key.
    fn conversation() -> (Unread, [Arc<Message>; 4]) {
        let mut unread = Unread::default();
        let question = message(1, &[]);
        let key = message(2, &[&question]);
        let answer = message(3, &[&key]);
        let more = message(4, &[&answer]);
        unread.lock(Arc::clone(&question), KEY, Time::ZERO + KEY_TIMEOUT);
        for (message, content) in [(&key, None), (&answer, Some(text("yes"))), (&more, Some(text("no")))] {
            assert!(unread.must_wait(message, true));
            assert_eq!(unread.hold(Time::ZERO + KEY_TIMEOUT, message, content), None);
        }
        (unread, [question, key, answer, more])
    }

    #[test]
    fn replies_wait_for_the_key_of_their_parent() {
        let (mut unread, [question, key, answer, more]) = conversation();
        assert_eq!((ready(&mut unread, Time::ZERO), unread.missing_keys()), (vec![], [KEY].into()));
        assert!(
            unread.is_held(answer.place()) && unread.is_held(more.place()) && !unread.is_held(key.place())
        );
        let locked = unread.take_locked();
        assert_eq!(locked.iter().map(|(message, _)| message.id).collect::<Vec<_>>(), [question.id]);
        unread.hold(Time::ZERO, &question, Some(text("is it?")));
        assert_eq!(ready(&mut unread, Time::ZERO), [1, 3, 4]);
        assert_eq!((unread.due_at(), unread.is_held(answer.place())), (None, false));
    }

    #[test]
    fn a_withheld_key_holds_up_nothing_and_keeps_the_order_around_it() {
        let (mut unread, [.., more]) = conversation();
        let (secret, withheld) = (message(5, &[&more]), KeyId([2; 16]));
        let reply = message(6, &[&secret]);
        unread.withhold(withheld, secret.place());
        unread.lock(secret, withheld, Time::ZERO + KEY_TIMEOUT);
        assert!(unread.must_wait(&reply, true), "the question's key may still arrive");
        assert_eq!(ready(&mut unread, Time::ZERO + KEY_TIMEOUT), [3, 4]);
        assert!(!unread.must_wait(&reply, true));
    }

    #[test]
    fn the_wait_for_a_key_times_out() {
        let (mut unread, [.., more]) = conversation();
        let end = Time::ZERO + KEY_TIMEOUT;
        assert_eq!(unread.due_at(), Some(end));
        assert_eq!(ready(&mut unread, end), [3, 4]);
        assert_eq!((unread.due_at(), unread.missing_keys()), (None, [KEY].into()));
        assert!(!unread.must_wait(&message(5, &[&more]), true));
    }

    #[test]
    fn a_message_that_was_shown_before_a_restart_is_not_shown_again() {
        let (mut unread, [.., answer, more]) = conversation();
        assert_eq!((unread.take_held(5), unread.take_held(5)), (Some(vec![more.id, answer.id]), None));
        let (mut restarted, _) = conversation();
        restarted.restore_held(vec![more.id]);
        assert_eq!(ready(&mut restarted, Time::ZERO + KEY_TIMEOUT), [4]);
        assert_eq!(restarted.take_held(5), Some(Vec::new()));
    }

    #[test]
    fn only_the_newest_held_messages_are_stored() {
        let (mut unread, [question, ..]) = conversation();
        for number in 5..=1_000 {
            unread.hold(Time::ZERO + KEY_TIMEOUT, &message(number, &[&question]), Some(text("again")));
        }
        let held = unread.take_held(1_000).expect("they have changed");
        assert_eq!((held.len(), held[0].number), (STORED_MAX, 1_000));
    }

    #[test]
    fn evicted_messages_block_nothing() {
        let (mut unread, [question, .., more]) = conversation();
        unread.retain(|place| place != question.place() && place != more.place());
        assert_eq!((ready(&mut unread, Time::ZERO), unread.is_unlocked()), (vec![3], true));
    }
}
