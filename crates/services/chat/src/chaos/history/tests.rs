//! Tests with fixed histories: a correct one, and one for each kind of violation.

use std::sync::Arc;
use std::time::Duration;

use super::super::plan::{MESSAGE_BYTES_MAX, Plan, TAGS, To};
use super::{History, InstanceId, MessageId};
use crate::proto::{ErrorCode, Message, message};
use crate::service::{ConversationId, Place, Sequence};

const AT: Duration = Duration::from_secs(1);
const EAST: usize = 0;
const WEST: usize = 1;
/// `ANN`, `BEN` and `EVE` are registered only in the east cluster. `TRAVELLER` is registered in both
/// clusters.
const ANN: usize = 0;
const BEN: usize = 2;
const EVE: usize = 6;
const TRAVELLER: usize = 3;

/// A history, together with one client instance per user for each cluster in which that user is registered.
struct Fixture {
    history: History,
    instances: Vec<[Option<InstanceId>; 2]>,
}

impl Fixture {
    fn new() -> Self {
        let plan = Arc::new(Plan::new(8));
        let mut history = History::new(Arc::clone(&plan));
        let mut instances = Vec::new();
        for (number, user) in plan.users.iter().enumerate() {
            instances.push([0, 1].map(|cluster| {
                user.clusters.contains(&cluster).then(|| history.start_client(number, cluster))
            }));
        }
        Self { history, instances }
    }

    fn instance(&self, user: usize, cluster: usize) -> InstanceId {
        self.instances[user][cluster].expect("a user of this cluster")
    }

    fn sends(&mut self, user: usize, to: To) -> (MessageId, Message) {
        let cluster = self.history.plan.users[user].clusters[0];
        let (id, payload) = self.history.send(AT, self.instance(user, cluster), to, 30);
        let kind = if matches!(to, To::Group(_)) { message::Type::Group } else { message::Type::Single };
        let message = Message {
            r#type: kind.into(),
            sender_id: self.history.plan.users[user].name.clone(),
            receiver_id: self.history.plan.name(to).to_owned(),
            payload,
            ..Message::default()
        };
        (id, message)
    }

    /// Records that `user` sent a message and that it was accepted at position `sequence` of conversation 1.
    fn accepted_message(&mut self, user: usize, to: To, sequence: u64) -> (MessageId, Message) {
        let (id, message) = self.sends(user, to);
        self.history.accepted(AT, id, Some(place(1, sequence)));
        (id, message)
    }

    fn receives(&mut self, user: usize, cluster: usize, at: Place, message: &Message) {
        let instance = self.instance(user, cluster);
        self.history.received(instance, at, message);
        self.history.own_read_mark(instance, at);
    }

    /// The first violation, or an empty string.
    fn first_violation(self) -> String {
        let findings = self.history.into_findings();
        assert_eq!(findings.counts.violations > 0, !findings.violations.is_empty());
        findings.violations.first().cloned().unwrap_or_default()
    }

    /// Asserts that the first violation contains `what`.
    fn assert_violation(self, what: &str) {
        let violation = self.first_violation();
        assert!(violation.contains(what), "{violation:?} does not contain {what:?}");
    }
}

fn place(conversation: u64, sequence: u64) -> Place {
    Place { conversation: ConversationId(conversation), sequence: Sequence(sequence) }
}

fn fetched(message: &Message) -> Message {
    Message { cluster: Some(TAGS[EAST].to_owned()), ..message.clone() }
}

#[test]
fn a_correct_history_has_no_violation() {
    let mut fixture = Fixture::new();
    let (_, first) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(BEN, EAST, place(1, 1), &first);
    // Ben's client crashes and restarts without state, so unacknowledged messages are redelivered.
    fixture.history.crash_client(fixture.instance(BEN, EAST));
    fixture.instances[BEN][EAST] = Some(fixture.history.start_client(BEN, EAST));
    fixture.receives(BEN, EAST, place(1, 1), &first);
    let (_, second) = fixture.accepted_message(ANN, To::User(BEN), 2);
    fixture.receives(BEN, EAST, place(1, 2), &second);
    // One group member reads in the west cluster, which has fetched the message.
    let (third_id, third) = fixture.sends(ANN, To::Group(0));
    fixture.history.accepted(AT, third_id, Some(place(2, 1)));
    fixture.receives(EVE, EAST, place(2, 1), &third);
    fixture.receives(TRAVELLER, WEST, place(9, 1), &fetched(&third));
    // One message with an unknown outcome, and two refused messages.
    let (open, _) = fixture.sends(EVE, To::User(ANN));
    fixture.history.crash_client(fixture.instance(EVE, EAST));
    let instance = fixture.history.start_client(EVE, EAST);
    let (long, _) = fixture.history.send(AT, instance, To::User(ANN), MESSAGE_BYTES_MAX + 1);
    fixture.history.refused(AT, long, ErrorCode::TooLong, "");
    let (nobody, _) = fixture.history.send(AT, instance, To::Nobody, 1);
    fixture.history.refused(AT, nobody, ErrorCode::NotFound, "");
    assert_eq!(open.0, EVE);
    for told in [1, 2, 2] {
        let instance = fixture.instance(ANN, EAST);
        fixture.history.received_read_mark(instance, "user-3", place(1, told));
    }
    let counts = fixture.history.counts;
    assert_eq!((counts.sent, counts.accepted, counts.refused, counts.unknown), (6, 3, 2, 1));
    assert_eq!((counts.received, counts.first, counts.crashes), (5, 4, 2));
    assert_eq!(fixture.first_violation(), "");
}

#[test]
fn an_accepted_message_that_does_not_arrive_is_found() {
    let mut fixture = Fixture::new();
    fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.assert_violation(
        "message 1.0, accepted, sent at 1.000 s, stored at conversation 1 of east, position 1, never reached user-3",
    );
}

#[test]
fn a_group_message_that_one_member_lacks_is_found() {
    let mut fixture = Fixture::new();
    let members = fixture.history.plan.groups[0].members.clone();
    assert_eq!(members, [ANN, TRAVELLER, EVE], "the first group of the east");
    let (_, message) = fixture.accepted_message(ANN, To::Group(0), 1);
    fixture.receives(EVE, EAST, place(1, 1), &message);
    fixture.assert_violation("never reached user-4");
}

#[test]
fn a_message_without_an_answer_is_found() {
    let mut fixture = Fixture::new();
    fixture.sends(ANN, To::User(BEN));
    fixture.assert_violation("message 1.0 of user-1 got no response");
}

#[test]
fn a_gap_is_found_even_if_another_client_of_the_user_had_the_message() {
    let mut fixture = Fixture::new();
    let (_, first) = fixture.accepted_message(ANN, To::User(BEN), 1);
    let (_, second) = fixture.accepted_message(ANN, To::User(BEN), 2);
    let (_, third) = fixture.accepted_message(ANN, To::User(BEN), 3);
    fixture.receives(BEN, EAST, place(1, 2), &second);
    fixture.history.crash_client(fixture.instance(BEN, EAST));
    fixture.instances[BEN][EAST] = Some(fixture.history.start_client(BEN, EAST));
    fixture.receives(BEN, EAST, place(1, 1), &first);
    fixture.receives(BEN, EAST, place(1, 3), &third);
    fixture.assert_violation("a client of user-3 lacks message 1.1 at conversation 1 of east, position 2");
}

#[test]
fn a_duplicate_message_or_place_is_found() {
    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(BEN, EAST, place(1, 1), &message);
    fixture.receives(BEN, EAST, place(1, 1), &message);
    fixture.assert_violation("reached user-3 at conversation 1 of east, position 1 after position 1");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(BEN, EAST, place(1, 1), &message);
    fixture.receives(BEN, EAST, place(1, 2), &message);
    fixture.assert_violation(
        "appears at conversation 1 of east, position 1 and at conversation 1 of east, position 2",
    );

    // A fetched message has one place in the other cluster for each user who has fetched it.
    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(TRAVELLER), 1);
    fixture.receives(TRAVELLER, WEST, place(9, 1), &fetched(&message));
    fixture.receives(TRAVELLER, WEST, place(9, 2), &fetched(&message));
    fixture.assert_violation(
        "appears at conversation 9 of west, position 1 and at conversation 9 of west, position 2",
    );
}

#[test]
fn two_messages_in_one_place_are_found() {
    let mut fixture = Fixture::new();
    fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.accepted_message(BEN, To::User(ANN), 1);
    fixture.assert_violation("appears at conversation 1 of east, position 1, as does message 1.0");
}

#[test]
fn messages_that_arrive_out_of_order_are_found() {
    let mut fixture = Fixture::new();
    let (_, first) = fixture.accepted_message(ANN, To::User(BEN), 2);
    let (_, second) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(BEN, EAST, place(1, 1), &second);
    fixture.receives(BEN, EAST, place(1, 2), &first);
    fixture.assert_violation("reached user-3 at conversation 1 of east, position 2 after message 1.1");
}

#[test]
fn wrong_receivers_senders_and_texts_are_found() {
    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(EVE, EAST, place(1, 1), &message);
    fixture.assert_violation("reached user-7, who is not a recipient");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(BEN, EAST, place(1, 1), &Message { sender_id: "user-5".into(), ..message });
    fixture.assert_violation("reached user-3 as if from user-5 to user-3 in None");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(TRAVELLER), 1);
    fixture.receives(TRAVELLER, WEST, place(9, 1), &message);
    fixture.assert_violation("reached user-4 as if from user-1 to user-4 in None");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    let payload = message.payload.replace(' ', "-");
    fixture.receives(BEN, EAST, place(1, 1), &Message { payload, ..message.clone() });
    fixture.assert_violation("which nobody sent");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    let payload = message.payload.clone() + "a";
    fixture.receives(BEN, EAST, place(1, 1), &Message { payload, ..message });
    fixture.assert_violation("reached user-3 with altered text");
}

#[test]
fn a_refused_message_that_arrives_is_found_in_either_order() {
    for comes_first in [true, false] {
        let mut fixture = Fixture::new();
        let (id, message) = fixture.sends(ANN, To::User(BEN));
        let (long, long_message) = {
            let instance = fixture.instance(ANN, EAST);
            let (id, payload) = fixture.history.send(AT, instance, To::User(BEN), MESSAGE_BYTES_MAX + 1);
            (id, Message { payload, ..message.clone() })
        };
        fixture.history.accepted(AT, id, Some(place(1, 1)));
        fixture.receives(BEN, EAST, place(1, 1), &message);
        if comes_first {
            fixture.receives(BEN, EAST, place(1, 2), &long_message);
        }
        fixture.history.refused(AT, long, ErrorCode::TooLong, "too long");
        if !comes_first {
            fixture.receives(BEN, EAST, place(1, 2), &long_message);
        }
        fixture.assert_violation(if comes_first {
            "was refused after it had been delivered"
        } else {
            "was refused but reached user-3"
        });
    }
}

#[test]
fn wrong_answers_are_found() {
    let mut fixture = Fixture::new();
    let (id, _) = fixture.sends(ANN, To::User(BEN));
    fixture.history.refused(AT, id, ErrorCode::NotFound, "there is no such user");
    fixture.assert_violation("was refused: NOT_FOUND (there is no such user)");

    let mut fixture = Fixture::new();
    let outside = fixture.history.plan.groups[0].clone();
    assert!(outside.cluster == EAST && !outside.members.contains(&BEN));
    fixture.accepted_message(BEN, To::Group(0), 1);
    fixture.assert_violation("was accepted but should have been refused (FORBIDDEN)");

    let mut fixture = Fixture::new();
    let (id, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.receives(BEN, EAST, place(1, 1), &message);
    fixture.history.accepted(AT, id, Some(place(1, 1)));
    fixture.assert_violation("was answered a second time");
}

#[test]
fn read_marks_that_go_back_or_too_far_are_found() {
    let mut fixture = Fixture::new();
    let instance = fixture.instance(ANN, EAST);
    fixture.history.received_read_mark(instance, "user-3", place(1, 2));
    fixture.history.received_read_mark(instance, "user-3", place(1, 1));
    fixture.assert_violation(
        "user-1 was told that user-3 has read conversation 1 of east up to 2, and then up to 1",
    );

    // A read mark may decrease on a new connection, because the new server may lag.
    let mut fixture = Fixture::new();
    let instance = fixture.instance(ANN, EAST);
    fixture.history.received_read_mark(instance, "user-3", place(1, 2));
    fixture.history.logged_in(AT, instance);
    fixture.history.received_read_mark(instance, "user-3", place(1, 1));
    assert_eq!(fixture.first_violation(), "");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    fixture.history.received_read_mark(fixture.instance(ANN, EAST), "user-3", place(1, 1));
    fixture.receives(BEN, EAST, place(1, 1), &message);
    fixture.assert_violation("counted as read by user-3 before it arrived");

    let mut fixture = Fixture::new();
    let (_, message) = fixture.accepted_message(ANN, To::User(BEN), 1);
    let instance = fixture.instance(BEN, EAST);
    fixture.history.received(instance, place(1, 1), &message);
    fixture.assert_violation("user-3 received conversation 1 of east up to 1, but the read mark is at 0");
}
