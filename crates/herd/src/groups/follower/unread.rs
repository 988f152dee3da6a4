//! Messages that cannot be shown yet because a key is missing, for them or for one before them.
//!
//! An answer is not shown before the message that it answers. So whatever follows an unread message waits for its key,
//! but not for long: there are keys that nobody gives to this person. Each message has its own time to wait, from
//! its arrival on. How long the key has been missing before does not count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::time::Time;

use crate::groups::keys::KeyId;
use crate::groups::message::{Content, Message, Place};

#[derive(Debug, Default)]
pub(super) struct Unread {
    /// Messages for which a key is missing.
    locked: BTreeMap<Place, Locked>,
    /// Messages that follow one of those.
    behind: BTreeMap<Place, Behind>,
    /// When the first of those behind has waited long enough.
    due_at: Option<Time>,
}

#[derive(Debug)]
struct Locked {
    message: Arc<Message>,
    key: KeyId,
    /// Once it can be read, it waits until then for the keys of messages before it.
    waits_until: Time,
}

#[derive(Debug)]
struct Behind {
    message: Arc<Message>,
    /// `None` if there is nothing to show: it has a key, or this person has written it. What follows it waits all the same.
    content: Option<Content>,
    waits_until: Time,
}

/// How long messages wait for the key of one before them.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// How many messages wait. Of the others only the log has the texts, once the keys have come.
const UNREAD_MAX: usize = 10_000;

impl Unread {
    /// A message cannot be read without this key.
    pub(super) fn lock(&mut self, message: Arc<Message>, key: KeyId, waits_until: Time) {
        if self.locked.len() < UNREAD_MAX {
            self.locked.insert(message.place(), Locked { message, key, waits_until });
        }
    }

    /// Whether a message has to wait for one before it. Only one that `is_patient` waits for a missing key.
    pub(super) fn is_behind(&self, message: &Message, is_patient: bool) -> bool {
        let holds_up =
            |place| self.behind.contains_key(place) || (is_patient && self.locked.contains_key(place));
        message.after.iter().any(holds_up)
    }

    /// Lets a message wait. Returns its content if there is no room.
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

    /// Whether a message can be read, but is not shown yet.
    pub(super) fn is_held(&self, place: Place) -> bool {
        self.behind.get(&place).is_some_and(|behind| behind.content.is_some())
    }

    /// Takes the messages that lack a key, to try them again.
    pub(super) fn take_locked(&mut self) -> Vec<(Arc<Message>, Time)> {
        let locked = std::mem::take(&mut self.locked);
        locked.into_values().map(|locked| (locked.message, locked.waits_until)).collect()
    }

    /// Takes what need not wait any longer, in order.
    pub(super) fn take_ready(&mut self, now: Time) -> Vec<(Arc<Message>, Content)> {
        let mut ready = Vec::new();
        self.due_at = None;
        // Those that a message names stand before it.
        for place in self.behind.keys().copied().collect::<Vec<_>>() {
            let Behind { message, waits_until, .. } = &self.behind[&place];
            let (message, waits_until) = (Arc::clone(message), *waits_until);
            if !self.is_behind(&message, waits_until > now) {
                let content = self.behind.remove(&place).and_then(|behind| behind.content);
                ready.extend(content.map(|content| (message, content)));
            } else if waits_until > now {
                self.note_due(waits_until, &message);
            }
        }
        ready
    }

    /// Forgets messages that are not kept any longer.
    pub(super) fn retain(&mut self, is_kept: impl Fn(Place) -> bool) {
        self.locked.retain(|place, _| is_kept(*place));
        self.behind.retain(|place, _| is_kept(*place));
    }

    pub(super) fn missing_keys(&self) -> BTreeSet<KeyId> {
        self.locked.values().map(|locked| locked.key).collect()
    }

    /// Whether all keys are there.
    pub(super) fn is_unlocked(&self) -> bool {
        self.locked.is_empty()
    }

    /// When [`Unread::take_ready`] is to be called, if no key comes before.
    pub(super) fn due_at(&self) -> Option<Time> {
        self.due_at
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::groups::message::{GroupId, Kind, MessageId, Stream};
    use crate::groups::person::Identity;

    const KEY: KeyId = KeyId([1; 16]);

    /// The message of this number, which follows others.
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

    /// A question without its key, a key, an answer that came with it, and one more answer.
    fn conversation() -> (Unread, [Arc<Message>; 4]) {
        let mut unread = Unread::default();
        let question = message(1, &[]);
        let key = message(2, &[&question]);
        let answer = message(3, &[&key]);
        let more = message(4, &[&answer]);
        unread.lock(Arc::clone(&question), KEY, Time::ZERO + PATIENCE);
        for (message, content) in [(&key, None), (&answer, Some(text("yes"))), (&more, Some(text("no")))] {
            assert!(unread.is_behind(message, true));
            assert_eq!(unread.hold(Time::ZERO + PATIENCE, message, content), None);
        }
        (unread, [question, key, answer, more])
    }

    #[test]
    fn answers_wait_for_the_key_of_the_question() {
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
    fn a_key_that_does_not_come_is_not_waited_for_any_longer() {
        let (mut unread, [.., more]) = conversation();
        let end = Time::ZERO + PATIENCE;
        assert_eq!(unread.due_at(), Some(end));
        assert_eq!(ready(&mut unread, end), [3, 4]);
        assert_eq!((unread.due_at(), unread.missing_keys()), (None, [KEY].into()));
        assert!(!unread.is_behind(&message(5, &[&more]), true));
    }

    #[test]
    fn messages_that_are_dropped_hold_up_nothing() {
        let (mut unread, [question, .., more]) = conversation();
        unread.retain(|place| place != question.place() && place != more.place());
        assert_eq!((ready(&mut unread, Time::ZERO), unread.is_unlocked()), (vec![3], true));
    }
}
