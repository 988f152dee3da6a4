//! Tests the ordering and eviction rules of the history.

use proptest::prelude::*;
use proptest::sample::Index as Pick;

use super::*;
use crate::groups::message::{Content, Kind};
use crate::groups::person::Identity;

const GROUP: GroupId = GroupId([5; 32]);
const NOON: u64 = 1_700_000_000_000;
const FEW: Limits = Limits { messages: 8, bytes: 1 << 20, age: Duration::from_secs(3600) };

/// An author with a local history.
struct Writer {
    identity: Identity,
    history: History,
    written: u64,
}

impl Writer {
    fn new(number: u8, limits: Limits) -> Self {
        Self { identity: Identity::of_seed([number; 32]), history: History::new(GROUP, limits), written: 0 }
    }

    /// Writes a message at `unix_ms` on the author's own clock.
    fn write(&mut self, unix_ms: u64) -> Message {
        self.written += 1;
        let stream = Stream { author: self.identity.id(), start: 1 };
        let (after, next_ms) = self.history.heads(unix_ms + 60_000);
        let content = Content { kind: Kind::Text, nick: "x".to_owned(), text: self.written.to_string() };
        let id = MessageId { stream, number: self.written };
        let message =
            Message::new(GROUP, &self.identity, id, unix_ms.max(next_ms), after, content.to_bytes());
        self.take(unix_ms.max(next_ms), &message);
        message
    }

    fn take(&mut self, unix_ms: u64, message: &Message) {
        let _ = self.history.accept(Time::ZERO, unix_ms, message.clone());
    }

    fn shown(&mut self) -> Vec<Message> {
        std::iter::from_fn(|| self.history.next_shown()).map(|message| (*message).clone()).collect()
    }

    fn kept(&self) -> Vec<Place> {
        self.history.all.iter().copied().collect()
    }
}

/// Simulates a conversation of three users. Each step gives the author and a bit mask of the users who
/// receive the message immediately. Returns all messages in the order of writing.
fn conversation(steps: &[(u8, u8)], limits: Limits) -> Vec<Message> {
    let mut writers: Vec<Writer> = (1..=3).map(|number| Writer::new(number, limits)).collect();
    let mut all = Vec::new();
    for (step, (who, seen_by)) in steps.iter().enumerate() {
        let message = writers[usize::from(*who) % 3].write(NOON + step as u64);
        for (place, writer) in writers.iter_mut().enumerate() {
            if seen_by & (1 << place) != 0 {
                writer.take(NOON + step as u64, &message);
            }
        }
        all.push(message);
    }
    all
}

proptest! {
    #[test]
    fn a_message_is_shown_once_and_after_all_that_its_author_had_seen(
        steps in prop::collection::vec((any::<u8>(), any::<u8>()), 1..30),
        order in prop::collection::vec(any::<Pick>(), 60),
    ) {
        let all = conversation(&steps, Limits::default());
        let mut reader = Writer::new(9, Limits::default());
        for pick in &order {
            reader.take(NOON + 100, pick.get(&all));
        }
        for message in all.iter().rev() {
            reader.take(NOON + 100, message);
        }
        let shown: Vec<Place> = reader.shown().iter().map(Message::place).collect();
        prop_assert_eq!(shown.len(), all.len());
        for message in &all {
            let at = |place: &Place| shown.iter().position(|other| other == place);
            prop_assert!(message.after.iter().all(|before| at(before) < at(&message.place())));
        }
        prop_assert_eq!(reader.history.waiting(), 0);
        prop_assert!(reader.history.missing.is_empty());
    }

    #[test]
    fn followers_keep_the_same_messages_in_whatever_order_they_come(
        steps in prop::collection::vec((any::<u8>(), any::<u8>()), 1..40),
        order in prop::collection::vec(any::<Pick>(), 80),
    ) {
        let all = conversation(&steps, Limits::default());
        let [mut one, mut other] = [8, 9].map(|number| Writer::new(number, FEW));
        for message in &all {
            one.take(NOON + 100, message);
        }
        for message in order.iter().map(|pick| pick.get(&all)).chain(all.iter().rev()) {
            other.take(NOON + 100, message);
        }
        prop_assert_eq!(one.kept(), other.kept());
        prop_assert_eq!(one.history.fingerprint(), other.history.fingerprint());
        prop_assert!(one.kept().len() <= FEW.messages);
        prop_assert!(one.history.beyond(&other.history.inventory()).is_empty());
        let bytes: usize = one.history.held.values().map(|held| held.message.size()).sum();
        prop_assert_eq!(one.history.bytes(), bytes);
    }
}

#[test]
fn a_reply_waits_for_its_parent_until_the_timeout() {
    let [mut ann, mut ben] = [1, 2].map(|number| Writer::new(number, Limits::default()));
    let question = ann.write(NOON);
    ben.take(NOON, &question);
    let answer = ben.write(NOON - 50_000);
    assert!(answer.time_ms > question.time_ms, "the reply is later despite Ben's slow clock");
    for is_gone in [false, true] {
        let mut reader = Writer::new(3, Limits::default());
        reader.take(NOON, &answer);
        assert_eq!((reader.shown(), reader.history.waiting()), (vec![], 1));
        if is_gone {
            reader.history.timeout(Time::ZERO + PREDECESSOR_TIMEOUT, NOON);
            assert_eq!(reader.shown(), std::slice::from_ref(&answer));
            assert_eq!(reader.history.deadline(), None);
        } else {
            reader.take(NOON, &question);
            assert_eq!(reader.shown(), [question.clone(), answer.clone()]);
        }
    }
}

#[test]
fn one_author_cannot_fill_the_history() {
    let [mut ann, mut flood] = [1, 2].map(|number| Writer::new(number, FEW));
    let quiet = ann.write(NOON);
    for step in 0..100 {
        let message = flood.write(NOON + step);
        ann.take(NOON + 100, &message);
    }
    assert!(ann.history.get(quiet.id).is_some());
    assert_eq!(ann.history.len(), 1 + FEW.messages / 2);
}

#[test]
fn old_forged_and_future_messages_are_refused() {
    let [mut ann, mut ben] = [1, 2].map(|number| Writer::new(number, FEW));
    let message = ann.write(NOON);
    let mut accept = |unix_ms, message: Message| ben.history.accept(Time::ZERO, unix_ms, message);
    assert_eq!(accept(NOON - AHEAD_MS_MAX - 1, message.clone()), Err(Refused::Ahead));
    assert_eq!(accept(NOON + 3_600_001, message.clone()), Err(Refused::Old));
    assert_eq!(accept(NOON, Message { time_ms: NOON + 1, ..message.clone() }), Err(Refused::Forged));
    assert_eq!(accept(NOON, message.clone()), Ok(()));
    assert_eq!(accept(NOON, message), Err(Refused::Known));
    ben.history.timeout(Time::ZERO, NOON + 3_600_001);
    assert!(ben.history.is_empty() && ben.history.authors.is_empty());
}

#[test]
fn restored_messages_are_not_shown_again() {
    let mut ann = Writer::new(1, Limits::default());
    let messages = vec![ann.write(NOON), ann.write(NOON + 1)];
    let mut again = Writer::new(1, Limits::default());
    // A machine without a battery-backed clock starts in 1970.
    again.history.restore(5, messages.clone());
    assert!(again.shown().is_empty());
    assert_eq!(again.history.heads(NOON), (vec![messages[1].place()], NOON + 2));
    let all = again.history.range(Bound::Unbounded, Bound::Unbounded);
    assert_eq!(all.map(|message| message.id.number).collect::<Vec<_>>(), [1, 2]);
    let name = messages[1].id.to_string().parse().expect("a name");
    assert_eq!(again.history.find(&name).map(|message| message.id), Some(messages[1].id));
}

#[test]
fn a_neighbours_inventory_releases_no_message_before_a_waiting_predecessor() {
    let all = conversation(&[(0, 7), (1, 7), (2, 7)], Limits::default());
    let [mut reader, mut neighbour] = [8, 9].map(|number| Writer::new(number, Limits::default()));
    for message in &all[1..] {
        reader.take(NOON, message);
    }
    for (held, released) in [(2, &[][..]), (1, &all[1..])] {
        neighbour.take(NOON, &all[held]);
        reader.history.release_all_in(&neighbour.history.inventory());
        assert_eq!(reader.shown(), released);
    }
}

#[test]
fn a_timeout_shows_no_message_before_a_waiting_predecessor() {
    let all = conversation(&[(0, 7), (1, 7), (2, 7), (0, 7)], Limits::default());
    let mut reader = Writer::new(8, Limits::default());
    for (second, message) in (0..).zip(all[1..].iter().rev()) {
        let now = Time::ZERO + Duration::from_secs(second);
        assert_eq!(reader.history.accept(now, NOON, message.clone()), Ok(()));
    }
    reader.history.timeout(Time::ZERO + PREDECESSOR_TIMEOUT, NOON);
    assert_eq!(reader.shown(), all[1..]);
    assert_eq!(reader.history.deadline(), None);
}
