//! Tests with class clients, which never acknowledge messages, and which parse length prefixes as protobuf
//! fields.
//!
//! A *class client* is a legacy client that a university class wrote in 2017; see "The 2017 chat" in
//! `docs/compatibility.md`.

use proptest::prelude::*;
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::super::test_cluster::*;
use crate::proto::{ErrorCode, Message, Route, message, messages_request};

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
        if let Some(crate::proto::route::Payload::Message(message)) = &mut route.payload {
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
