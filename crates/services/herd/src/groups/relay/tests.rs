//! Tests a relay against clients that break the rules.

use ovid_agent::codec::Reader;
use ovid_agent::time::Time;

use super::mailbox::{AGE_MS_MAX, ITEM_BYTES_MAX, KEY_BYTES_MAX, SOURCE_BYTES_MAX};
use super::server::SOURCE_SESSIONS_MAX;
use super::*;
use crate::groups::clock::Moment;
use crate::groups::person::Identity;
use crate::groups::secrets::Secrets;
use crate::groups::stored::Stored;

struct Bench {
    relay: Relay,
    stored: Stored,
    seconds: u64,
    conns: u64,
    /// The frames that the relay has sent. `None` means that it closed the connection.
    sent: Vec<(Conn, Option<Reply>)>,
}

#[derive(Clone)]
struct Client {
    conn: Conn,
    key: Identity,
    nonce: [u8; 32],
}

fn topic_key() -> Identity {
    Identity::of_seed([200; 32])
}

fn topic() -> Topic {
    Topic(topic_key().id())
}

fn slot(number: usize) -> Slot {
    Slot((number as u128).to_be_bytes())
}

impl Bench {
    fn new() -> Self {
        let relay = Relay::new(Secrets::new([1; 32]));
        Self { relay, stored: Stored::new(false), seconds: 0, conns: 0, sent: Vec::new() }
    }

    fn at(&self) -> Moment {
        let unix_ms = self.seconds * 1_000;
        Moment { now: Time::since_start(Duration::from_secs(self.seconds)), unix_ms, own_ms: unix_ms }
    }

    /// Takes the frames for one connection.
    fn replies(&mut self, conn: Conn) -> Vec<Option<Reply>> {
        while let Some(request) = self.relay.next_request() {
            self.sent.push(match request {
                NetworkRequest::Frames { conn, bytes } => {
                    (conn, Some(Reader::copying(&bytes[4..]).read_all().unwrap()))
                }
                NetworkRequest::HangUp { conn } => (conn, None),
                other => panic!("{other:?}"),
            });
        }
        self.sent.extract_if(.., |(to, _)| *to == conn).map(|(_, reply)| reply).collect()
    }

    fn send(&mut self, client: &Client, request: &Request) -> Vec<Option<Reply>> {
        self.relay.received(self.at(), &mut self.stored, client.conn, &request.encoded());
        self.replies(client.conn)
    }

    fn connect(&mut self, key: u8, host: u8) -> Option<Client> {
        self.conns += 1;
        let conn = Conn(self.conns);
        self.relay.opened(self.at().now, conn, [10, 0, 0, host].into());
        let Some(Reply::Challenge { nonce }) = self.replies(conn).remove(0) else { return None };
        Some(Client { conn, key: Identity::of_seed([key; 32]), nonce })
    }

    fn log_in(&mut self, key: u8, host: u8) -> Client {
        let client = self.connect(key, host).expect("there is room");
        assert!(matches!(self.send(&client, &client.hello())[..], [Some(Reply::Welcome { .. })]));
        client
    }

    /// Puts an item, lets it reach the disk, and returns the refusal, if any.
    fn put(&mut self, client: &Client, number: usize, bytes: usize) -> Option<Refusal> {
        let put = Request::Put { topic: topic(), slot: slot(number), body: vec![7; bytes].into() };
        let mut replies = self.send(client, &put);
        for item in self.relay.take_new() {
            assert_eq!(replies, [], "the item is not on disk yet");
            self.relay.synced(item, true);
        }
        replies.extend(self.replies(client.conn));
        match replies[..] {
            [Some(Reply::Held { .. })] => None,
            [Some(Reply::NotHeld { why, .. })] => Some(why),
            _ => panic!("{replies:?}"),
        }
    }

    /// Subscribes, and returns the number of items received.
    fn fetch(&mut self, client: &Client) -> usize {
        let (mut request, mut count) = (client.subscribe(&topic_key()), 0);
        while let Some(Some(Reply::Mail { bodies, .. })) = self.send(client, &request).pop() {
            (request, count) = (Request::Next, count + bodies.len());
        }
        count
    }
}

impl Client {
    fn hello(&self) -> Request {
        Request::Hello { key: self.key.id(), signature: self.key.sign(&proof(&self.nonce, self.key.id())) }
    }

    fn subscribe(&self, signer: &Identity) -> Request {
        Request::Subscribe { topic: topic(), signature: signer.sign(&proof(&self.nonce, self.key.id())) }
    }
}

#[test]
fn only_the_topics_key_fetches_mail_and_only_the_writer_deletes_it() {
    let mut bench = Bench::new();
    let [ann, ben, eve, fay] = [1, 2, 3, 4].map(|key| bench.log_in(key, key));
    for number in 0..10 {
        assert_eq!(bench.put(&ann, number, ITEM_BYTES_MAX), None);
    }
    assert_eq!(bench.send(&eve, &eve.subscribe(&eve.key)), [None]);
    assert_eq!(bench.fetch(&ben), 10);
    let delete = Request::Delete { topic: topic(), slot: slot(0) };
    bench.send(&ben, &delete);
    assert_eq!(bench.fetch(&fay), 10, "neither fetching nor another client's request deletes mail");
    bench.send(&ann, &delete);
    assert_eq!(bench.relay.held().0, 9);
    let forward = Request::Forward { topic: topic(), to: None, body: Bytes::new() };
    assert_eq!(bench.send(&ann, &forward), [None], "a writer is not a subscriber");
}

#[test]
fn recorded_or_unauthenticated_requests_close_the_connection() {
    let mut bench = Bench::new();
    let ann = bench.log_in(1, 1);
    for request in [ann.hello(), Request::Put { topic: topic(), slot: slot(0), body: Bytes::new() }] {
        let eve = bench.connect(1, 2).expect("there is room");
        assert_eq!(bench.send(&eve, &request), [None]);
    }
    let again = bench.log_in(1, 1);
    assert_eq!(bench.replies(ann.conn), [None], "the new connection replaces the old one");
    assert_eq!(bench.send(&again, &ann.subscribe(&topic_key())), [None]);
}

#[test]
fn size_is_limited_per_item_key_and_address_without_evicting_mail() {
    let mut bench = Bench::new();
    let mut held = Vec::new();
    for (key, host) in [(1, 1), (2, 1), (3, 1), (4, 1), (5, 1), (6, 2)] {
        bench.seconds += 100;
        let client = bench.log_in(key, host);
        assert_eq!(bench.put(&client, 0, ITEM_BYTES_MAX + 1), Some(Refusal::Full));
        let size = ITEM_BYTES_MAX - 512;
        held.push(
            (0..1_000).take_while(|number| bench.put(&client, *number, size).is_none()).count()
                * ITEM_BYTES_MAX,
        );
    }
    assert_eq!(held, [KEY_BYTES_MAX, KEY_BYTES_MAX, KEY_BYTES_MAX, KEY_BYTES_MAX, 0, KEY_BYTES_MAX]);
    assert_eq!(bench.relay.held().1, SOURCE_BYTES_MAX + KEY_BYTES_MAX);
}

#[test]
fn the_rate_is_limited_per_key_even_across_connections() {
    let mut bench = Bench::new();
    let ann = bench.log_in(1, 1);
    let refused = (0..1_000).position(|_| {
        bench.send(&ann, &Request::Delete { topic: topic(), slot: slot(0) });
        bench.put(&ann, 0, ITEM_BYTES_MAX) == Some(Refusal::Busy)
    });
    assert!(refused.is_some_and(|count| count * ITEM_BYTES_MAX < 10_000_000), "{refused:?}");
    let [ann, ben] = [1, 2].map(|key| bench.log_in(key, 2));
    assert_eq!([&ann, &ben].map(|client| bench.put(client, 0, ITEM_BYTES_MAX)), [Some(Refusal::Busy), None]);
    bench.seconds += 1;
    assert_eq!(bench.put(&ann, 0, ITEM_BYTES_MAX), None);
    assert!((0..30_000).any(|_| bench.send(&ann, &Request::Ping) == [None]));
}

#[test]
fn old_mail_expires_and_unstored_mail_is_refused() {
    let mut bench = Bench::new();
    let ann = bench.log_in(1, 1);
    bench.put(&ann, 0, 1);
    bench.send(&ann, &Request::Put { topic: topic(), slot: slot(1), body: Bytes::new() });
    let item = bench.relay.take_new().remove(0);
    bench.relay.synced(item, false);
    assert!(matches!(bench.replies(ann.conn)[..], [Some(Reply::NotHeld { .. })]));
    for (seconds, items) in [(AGE_MS_MAX / 1_000 - 3_600, 1), (AGE_MS_MAX / 1_000, 0)] {
        bench.seconds = seconds;
        bench.relay.timeout(bench.at(), &mut bench.stored);
        assert_eq!(bench.relay.held().0, items);
    }
}

#[test]
fn one_address_cannot_take_all_connections_or_keep_silent_ones() {
    let mut bench = Bench::new();
    assert_eq!((0..100).filter_map(|_| bench.connect(1, 1)).count(), SOURCE_SESSIONS_MAX);
    assert!(bench.connect(1, 2).is_some());
    bench.seconds = HANDSHAKE_TIMEOUT.as_secs();
    bench.relay.timeout(bench.at(), &mut bench.stored);
    assert!(bench.connect(1, 1).is_some());
}
