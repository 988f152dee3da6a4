//! Tests with class clients, which never acknowledge messages, and which parse length prefixes as protobuf
//! fields.
//!
//! A *class client* is a legacy client that a university class wrote in 2017; see "The 2017 chat" in
//! `docs/compatibility.md`.

use ovid_agent::wire::LengthFrames;
use proptest::prelude::*;
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Message, Route, message, messages_request, route, swap_numbering};

const QUIRKS: &str = r#"{"quirks": true}"#;

/// Parses the result of one `recv` as a class client does: it treats the length prefixes as protobuf data,
/// and skips invalid fields.
pub(super) fn lenient(mut bytes: &[u8]) -> Route {
    let mut clean = Vec::new();
    while !bytes.is_empty() {
        let before = bytes;
        // Skip field 0 by hand: `prost` rejects it, whereas a class client's parser accepts it.
        if let [kind @ (0 | 2), rest @ ..] = bytes {
            bytes = rest;
            let value = decode_varint(&mut bytes).expect("a number");
            let len =
                if *kind == 0 { 0 } else { usize::try_from(value).expect("the length is within the limit") };
            bytes = &bytes[len..];
            continue;
        }
        let (field, kind) = decode_key(&mut bytes).expect("a field");
        match kind {
            WireType::Varint => {
                decode_varint(&mut bytes).expect("a number");
            }
            WireType::LengthDelimited => {
                let len = usize::try_from(decode_varint(&mut bytes).expect("a length"))
                    .expect("the length is within the limit");
                bytes = &bytes[len..];
            }
            other => panic!("no field of these messages is a {other:?}"),
        }
        // Drop a varint if the schema gives its field another type. Only fields 1 and 2 are varints.
        if kind == WireType::LengthDelimited || field <= 2 {
            clean.extend_from_slice(&before[..before.len() - bytes.len()]);
        }
    }
    Route::decode(clean.as_slice()).expect("a Route")
}

#[test]
fn messages_sent_before_the_next_request_count_as_read() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let ann = cluster.user(0, "ann");
    let bob = cluster.connect(0);
    assert_eq!(code(&cluster.ask(bob, registration("bob", None))), ErrorCode::None);
    cluster.ask(ann, post("bob", "1", None));
    cluster.close(bob);
    let bob = cluster.connect(0);
    cluster.ask(bob, access("bob", PASSWORD, None));
    assert_eq!(cluster.texts(bob), ["1"], "bob sent no request after the first push");
    cluster.close(bob);
    let bob = cluster.connect(0);
    cluster.ask(bob, access("bob", PASSWORD, None));
    assert_eq!(cluster.texts(bob), ["1"]);
    assert_eq!(code(&cluster.ask(bob, post("ann", "thanks", None))), ErrorCode::None);
    cluster.ask(ann, post("bob", "2", None));
    cluster.advance(100);
    cluster.close(bob);
    let bob = cluster.connect(0);
    cluster.ask(bob, access("bob", PASSWORD, None));
    assert_eq!(cluster.texts(bob), ["2"]);
    let answer = cluster.ask(bob, messages_request(messages_request::Type::User, "bob"));
    assert_eq!(code(&answer), ErrorCode::None);
}

#[test]
fn messages_not_yet_sent_at_a_request_do_not_count_as_read() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let ann = cluster.user(0, "ann");
    let bob = cluster.connect(0);
    cluster.ask(bob, registration("bob", None));
    cluster.send(ann, &post("bob", "1", None));
    cluster.commit();
    // Bob sends his next request before the message has been flushed to him.
    cluster.send(bob, &messages_request(messages_request::Type::User, "bob"));
    cluster.close(bob);
    cluster.advance(200);
    let bob = cluster.connect(0);
    cluster.ask(bob, access("bob", PASSWORD, None));
    assert_eq!(cluster.texts(bob), ["1"]);
}

#[test]
fn class_clients_may_report_reading_but_not_delete_messages() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let ann = cluster.connect(0);
    cluster.ask(ann, registration("ann", None));
    let mut update = post("ann", "1", None);
    let mut delete = update.clone();
    for (route, action) in [(&mut update, message::Action::Update), (&mut delete, message::Action::Delete)] {
        if let Some(route::Payload::Message(message)) = &mut route.payload {
            message.action = action.into();
            message.status = Some(message::Status::Stale.into());
        }
    }
    assert_eq!(code(&cluster.ask(ann, update)), ErrorCode::None);
    assert_eq!(code(&cluster.ask(ann, delete)), ErrorCode::Invalid);
}

#[test]
fn class_clients_get_messages_but_no_notifications() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let (ann, bob) = (cluster.connect(0), cluster.user(0, "bob"));
    cluster.ask(ann, registration("ann", None));
    cluster.ask(ann, post("bob", "hello", None));
    let messages = cluster.messages(bob);
    cluster.acknowledge(bob, &messages);
    cluster.advance(100);
    cluster.close(bob);
    cluster.advance(100);
    assert_eq!(cluster.routes(ann), [], "neither read marks nor presence");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    #[test]
    fn the_class_parser_finds_all_messages_of_frames_received_together(
        batches in proptest::collection::vec(proptest::collection::vec("[a-z]{0,400}", 1..12), 1..4),
    ) {
        let mut cluster = TestCluster::with(1, QUIRKS);
        let ann = cluster.user(0, "ann");
        let bob = cluster.connect(0);
        cluster.ask(bob, registration("bob", None));
        let mut bytes = Vec::new();
        for batch in &batches {
            for text in batch {
                cluster.send(ann, &post("bob", text, None));
            }
            // Simulate one `recv` that returns the frames of several batches.
            bytes.extend(cluster.bytes(bob));
        }
        let texts: Vec<String> = messages_of(lenient(&bytes)).into_iter().map(|Message { payload, .. }| payload).collect();
        prop_assert_eq!(texts, batches.concat());
    }
}

#[test]
fn a_request_confirms_nothing_while_messages_are_on_their_way() {
    let mut cluster = TestCluster::new(1);
    let (ann, mut bob) = (cluster.user(0, "ann"), cluster.connect(0));
    cluster.ask(bob, registration("bob", None));
    cluster.ask(ann, post("bob", "1", None));
    for (is_backlogged, expected) in [(true, &["1"][..]), (false, &[])] {
        if is_backlogged {
            cluster.send_bytes(bob, b"");
        }
        cluster.ask(bob, post("ann", "hello", None));
        cluster.advance(100);
        cluster.close(bob);
        bob = cluster.connect(0);
        cluster.ask(bob, access("bob", PASSWORD, None));
        assert_eq!(cluster.texts(bob), expected);
    }
}

#[test]
fn a_held_request_does_not_confirm_the_messages_that_were_sent_after_it_arrived() {
    let mut cluster = TestCluster::with(1, r#"{"limits": {"in_flight_max": 1}}"#);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.connect(0));
    cluster.ask(bob, registration("bob", None));
    cluster.send(ann, &post("bob", "1", None));
    for _ in 0..3 {
        cluster.send(bob, &post("ann", "hello", None));
    }
    cluster.advance(100);
    cluster.close(bob);
    let bob = cluster.connect(0);
    cluster.ask(bob, access("bob", PASSWORD, None));
    assert_eq!(cluster.texts(bob), ["1"]);
}

#[test]
fn a_backlog_of_short_messages_is_sent_in_frames_that_fit_into_a_segment() {
    let mut cluster = TestCluster::with(1, QUIRKS);
    let (ann, bob) = (cluster.user(0, "ann"), cluster.connect(0));
    cluster.ask(bob, registration("bob", None));
    cluster.close(bob);
    let texts: Vec<String> = (0..400).map(|length| "x".repeat(length % 100 * (1 + length / 100))).collect();
    for text in &texts {
        cluster.ask(ann, post("bob", text, None));
    }
    let bob = cluster.connect(0);
    cluster.send(bob, &access("bob", PASSWORD, None));
    let bytes = cluster.bytes(bob);
    let (frames, _) = LengthFrames::split(&bytes, usize::MAX).expect("frames");
    assert_eq!(frames.skip(1).map(<[u8]>::len).max(), Some(512));
    assert!(messages_of(lenient(&bytes)).iter().map(|message| &message.payload).eq(&texts));
}

/// Sends a request with id 7, a `Header` in field 9, and the fields `group` as its `Group`. Returns the
/// response, which must be in field 10.
fn ask_as_other_team(cluster: &mut TestCluster, client: TestClient, group: &[u8]) -> Route {
    let length = |bytes: &[u8]| u8::try_from(bytes.len()).expect("short");
    let route = [&[0x08, 7, 0x10, 4, 0x32, length(group)][..], group, &[0x4a, 2, 0x08, 2]].concat();
    cluster.send_bytes(client, &[&[0, 0, 0, length(&route)][..], &route].concat());
    let mut answer = cluster.bytes(client).split_off(4);
    swap_numbering(&mut answer);
    let answer = Route::decode(&*answer).expect("a Route");
    assert!(answer.id == 7 && matches!(answer.payload, Some(route::Payload::Response(_))), "{answer:?}");
    answer
}

#[test]
fn group_requests_of_the_team_that_swaps_user_and_action_are_served_or_refused_with_a_reason() {
    let mut cluster = TestCluster::new(1);
    let (ann, bob) = (cluster.connect(0), cluster.user(0, "bob"));
    cluster.ask(ann, registration("ann", None));
    for (group, expected) in [
        // Invalid requests: one with two users, one with a number as the group name, and one with an unknown
        // action.
        (&b"\x0a\x04team\x1a\x03ann\x1a\x03bob\x20\x00"[..], ErrorCode::Invalid),
        (b"\x08\x01\x20\x00", ErrorCode::Invalid),
        (b"\x0a\x04team\x20\x09", ErrorCode::Invalid),
        // Valid requests: create the group, then add bob.
        (b"\x0a\x04team\x1a\x03ann\x20\x00", ErrorCode::None),
        (b"\x0a\x04team\x1a\x03bob\x20\x02", ErrorCode::None),
    ] {
        assert_eq!(code(&ask_as_other_team(&mut cluster, ann, group)), expected, "{group:?}");
    }
    assert_eq!(code(&cluster.ask(bob, post_group("team", "hello"))), ErrorCode::None);
    assert_eq!(cluster.texts(ann), ["hello"]);
    assert_eq!(code(&ask_as_other_team(&mut cluster, ann, b"\x0a\x04team\x20\x01")), ErrorCode::None);
    assert_eq!(code(&cluster.ask(bob, post_group("team", "gone"))), ErrorCode::NotFound);
}

#[test]
fn a_frame_that_is_no_request_gets_an_error_before_the_connection_is_closed() {
    let mut cluster = TestCluster::new(1);
    let client = cluster.connect(0);
    cluster.send_bytes(client, b"\0\0\0\x02\xff\xff");
    assert_eq!(cluster.routes(client).iter().map(code).collect::<Vec<_>>(), [ErrorCode::Invalid]);
    assert!(cluster.is_hung_up(client));
}
