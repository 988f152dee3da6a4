//! Tests that apply to both wire formats.

use proptest::prelude::*;

use super::*;
use crate::BroadcastMessage;

type Msg = BroadcastMessage<BoxAddress>;

const DIALECTS: [Dialect; 2] = [Dialect::Own, Dialect::GenHypar];

fn address(port: u16) -> BoxAddress {
    BoxAddress::new(([10, 0, 0, 1], port).into())
}

fn format(dialect: Dialect, port: u16, overlay: &str) -> Box<dyn WireFormat<Msg>> {
    let (me, overlay) = (address(port), overlay.to_owned());
    dialect.format(Identity { me, life: 7, overlay, message_bytes_max: 1000, one_shot_bytes_max: 100 })
}

/// Strips the hash of the overlay's name from the first bytes of a connection. A real server consumes that
/// hash before the node sees the connection.
fn after_name(dialect: Dialect, opening: &Bytes) -> Bytes {
    opening.slice(if dialect == Dialect::Own { 8 } else { 0 }..)
}

/// Feeds `stream` to the channel in chunks of the given lengths, and returns the decoded items.
fn read(channel: &mut dyn Channel<Msg>, mut stream: &[u8], pieces: &[usize]) -> Vec<Arrival<Msg>> {
    let mut arrivals = Vec::new();
    for length in pieces.iter().cycle() {
        let (mut piece, rest) = stream.split_at((*length).min(stream.len()));
        stream = rest;
        while let Some(arrival) = channel.read(&mut piece).expect("the stream is valid") {
            arrivals.push(arrival);
        }
        if stream.is_empty() {
            break;
        }
    }
    arrivals
}

proptest! {
    #[test]
    fn a_link_delivers_the_handshake_and_all_messages_however_it_is_split(
        texts in proptest::collection::vec("[a-z]{0,30}", 0..10),
        pieces in proptest::collection::vec(1..40_usize, 1..20),
    ) {
        for dialect in DIALECTS {
            let (mut dialler, opening) = format(dialect, 1, "test").dial(address(2));
            let mut sent = vec![Message::Control(Control::Join)];
            let direct = |text: String| Message::Payload(BroadcastMessage::Direct(text.into()));
            sent.extend(texts.iter().cloned().map(direct));
            let messages = sent.iter().map(|message| dialler.message(message).expect("the message is allowed on the link"));
            let stream = std::iter::once(after_name(dialect, &opening)).chain(messages).collect::<Vec<_>>();
            let arrivals = read(&mut *format(dialect, 2, "test").accept(), &stream.concat(), &pieces);
            let Some(Arrival::Greeting(Greeting::Link { from, .. })) = arrivals.first() else {
                panic!("{arrivals:?}")
            };
            prop_assert_eq!(*from, address(1));
            let expected: Vec<_> = sent.into_iter().map(Arrival::Message).collect();
            prop_assert_eq!(&arrivals[1..], &expected[..]);
        }
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>, opened: bool) {
        for dialect in DIALECTS {
            let mut channel = format(dialect, 2, "test").accept();
            if opened {
                let (_, opening) = format(dialect, 1, "test").dial(address(2));
                read(&mut *channel, &after_name(dialect, &opening), &[9]);
            }
            let mut rest = &bytes[..];
            while let Ok(Some(_)) = channel.read(&mut rest) {}
        }
    }
}

#[test]
fn a_one_shot_connection_starts_with_its_handshake() {
    let control = Control::ShuffleReply { number: 0, ids: [address(3)].into() };
    for dialect in DIALECTS {
        let bytes = format(dialect, 1, "test")
            .one_shot_connection(&OneShot::Control(&control))
            .expect("the format can encode a shuffle reply");
        let arrivals = read(&mut *format(dialect, 2, "test").accept(), &after_name(dialect, &bytes), &[5]);
        assert!(matches!(arrivals[0], Arrival::Greeting(Greeting::OneShot { .. })), "{arrivals:?}");
        assert_eq!(arrivals[1..], [Arrival::Control(control.clone())]);
    }
}

#[test]
fn a_node_of_another_overlay_is_refused() {
    let (_, opening) = format(Dialect::Own, 1, "other").dial(address(2));
    let mut channel = format(Dialect::Own, 2, "test").accept();
    let error = channel.read(&mut &after_name(Dialect::Own, &opening)[..]).expect_err("another overlay");
    assert!(error.to_string().contains("another overlay"), "{error}");
}

#[test]
fn oversized_frames_are_rejected_before_and_after_the_handshake() {
    let (_, opening) = format(Dialect::Own, 1, "test").dial(address(2));
    for (first, length) in [(Bytes::new(), 600_u32), (after_name(Dialect::Own, &opening), 2000)] {
        let mut channel = format(Dialect::Own, 2, "test").accept();
        read(&mut *channel, &first, &[usize::MAX]);
        assert!(channel.read(&mut &length.to_be_bytes()[..]).is_err(), "{length}");
    }
}
