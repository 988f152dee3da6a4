//! Regression tests for defects observed in gossiperl, the older daemon whose protocol is implemented here.
//! Each test shows that this implementation is free of one of those defects. Tests whose names start with the
//! same number cover the same defect.

use proptest::prelude::*;

use super::*;
use crate::daemon::gossiperl::message::{
    DigestAck, DigestError, DigestEvent, DigestExit, DigestMember, DigestSubscription, DigestSubscriptions,
    DigestUnsubscribe,
};

/// Builds a packet as gossiperl sends it: encrypted with the right key, but unsigned.
fn gossiperl_packet(message: &Message) -> Vec<u8> {
    Program::new(1, "original", 1).seal(message)
}

#[test]
fn one_a_published_message_arrives_once_although_gossiperl_relays_it_endlessly() {
    let (mut net, mut programs) = with_subscribers();
    net.send(&mut programs[0], published("deployed", "1"));
    let mut received = vec![0; 4];
    let mut answers = 0;
    for _ in 0..50 {
        for (program, received) in programs.iter_mut().zip(&mut received) {
            *received += net.take_published(program).len();
        }
        // Imitate gossiperl daemons, which relay the message to each other endlessly.
        let content = message::encode(&published("deployed", "1"), "");
        let keys = Keyring::new(KEY);
        let relayed = keys.seal(keys.newest(), [1; 16], content, true);
        net.datagram(2, SocketAddr::new(ip(3), PORT), &relayed);
        net.collect(2);
        answers += net.sim.in_flight().filter(|(to, _)| to.ip() == ip(3)).count();
    }
    assert_eq!(received, [0, 1, 1, 1]);
    assert!(answers >= 50, "each copy is acknowledged, or it would be retransmitted");
}

#[test]
fn two_listing_members_does_not_delay_their_timeout() {
    let mut net = Net::new(3);
    net.run(5);
    net.sim.partition(|host| host == 3);
    for _ in 0..350 {
        net.run_for(Duration::from_millis(100));
        let now = net.sim.now;
        net.host(1).members(now);
    }
    assert!(net.changes(1).contains(&("m3", Change::Unreachable)));
}

#[test]
fn three_no_healthy_member_ever_times_out() {
    // gossiperl timed out healthy members in overlays of 60 or more members. An overlay of that size takes a
    // minute to simulate, so this test uses fewer members.
    let mut net = Net::new(16);
    net.sim.loss = Probability::percent(5);
    net.run(20);
    net.happened.clear();
    net.run(60);
    assert_eq!(net.happened, []);
    assert_eq!(net.reachable(16).len(), 16);
}

#[test]
fn three_stale_heartbeats_do_not_replace_newer_ones() {
    let mut net = Net::new(2);
    net.run(30);
    let seconds = 1_700_000_000 + 30;
    // Reply to an outstanding digest with an ack which claims that `m2` was last heard from 25 seconds ago.
    let old = DigestMember {
        name: "m2".to_owned(),
        ip: "10.0.0.2".to_owned(),
        port: 6666,
        heartbeat: seconds - 25,
    };
    let reply_id = send_digest_as_stranger(&mut net);
    let ack = DigestAck { name: "original".to_owned(), heartbeat: seconds, reply_id, membership: vec![old] };
    answer_as_stranger(&mut net, &ack);
    assert_eq!(net.reachable(1), ["m1", "m2", "original"]);
    let now = net.sim.now;
    let heartbeats = net.host(1).members(now).into_iter().filter(|member| member.name == "m2");
    assert!(heartbeats.map(|member| member.heartbeat).all(|heartbeat| heartbeat > seconds - 5));
}

const STRANGER: ([u8; 4], u16) = ([10, 0, 0, 77], PORT);

/// Sends host 1 a digest from an unknown gossiperl daemon. Returns the id of the digest that host 1 sends
/// back to verify it.
fn send_digest_as_stranger(net: &mut Net) -> String {
    let digest = Digest {
        name: "original".to_owned(),
        port: PORT.into(),
        heartbeat: 1_700_000_000,
        id: "hello".to_owned(),
        secret: "default-overlay-secret".to_owned(),
    };
    net.datagram(1, STRANGER, &gossiperl_packet(&digest.into()));
    net.collect(1);
    let asked =
        net.sim.in_flight().filter(|(to, _)| *to == STRANGER.into()).find_map(|(_, bytes)| digest_id(bytes));
    asked.expect("an unknown daemon is verified with a digest")
}

fn digest_id(packet: &[u8]) -> Option<String> {
    if let Message::Digest(digest) = open(packet)? { Some(digest.id) } else { None }
}

fn answer_as_stranger(net: &mut Net, ack: &DigestAck) {
    net.datagram(1, STRANGER, &gossiperl_packet(&ack.clone().into()));
    net.collect(1);
}

#[test]
fn four_a_seed_can_be_dropped_and_forged_messages_change_nothing() {
    let mut net = Net::new(3);
    net.run(5);
    net.sim.partition(|host| host == 2);
    net.run(200);
    assert!(net.changes(1).contains(&("m2", Change::Out)));
    assert_eq!(net.reachable(1), ["m1", "m3"]);

    // Send an event that only clients should receive, and an unsolicited ack.
    let event =
        DigestEvent { event_type: "member_in".to_owned(), event_object: "ghost".to_owned(), heartbeat: 1 };
    let ghost =
        DigestMember { name: "ghost".to_owned(), ip: "10.9.9.9".to_owned(), port: 1, heartbeat: i64::MAX };
    let (name, reply_id) = ("original".to_owned(), "forged".to_owned());
    let ack = DigestAck { name, heartbeat: 1_700_000_205, reply_id, membership: vec![ghost.clone()] };
    for message in [event.into(), ack.clone().into()] {
        net.datagram(1, STRANGER, &gossiperl_packet(&message));
    }
    assert_eq!(net.reachable(1), ["m1", "m3"]);

    // Even the ack of a real member cannot add `ghost`, because `ghost` does not respond.
    let reply_id = send_digest_as_stranger(&mut net);
    answer_as_stranger(&mut net, &DigestAck { reply_id, ..ack });
    net.run(5);
    assert_eq!(net.reachable(1), ["m1", "m3", "original"]);
}

#[test]
fn five_packets_have_unique_ivs_and_a_tampered_packet_is_ignored() {
    let mut net = Net::new(2);
    net.run(5);
    let mut begins = Vec::new();
    let mut last = None;
    while begins.len() < 20 {
        net.run_for(Duration::from_millis(500));
        let now = net.sim.now;
        net.host(2).timeout(now + Duration::from_secs(2));
        net.collect(2);
        for (_, bytes) in net.sim.in_flight() {
            begins.push(bytes[..32].to_vec());
            last = Some(bytes.to_vec());
        }
    }
    let count = begins.len();
    begins.sort();
    begins.dedup();
    assert_eq!(begins.len(), count);

    // The first block holds the message type. Flipping a bit in the IV changes that type, so the packet looks
    // like an application message.
    let mut changed = last.expect("there was a packet");
    changed[12] ^= 1;
    net.sim.drop_in_flight();
    net.datagram(1, SocketAddr::new(ip(2), PORT), &changed);
    net.collect(1);
    let is_published = |(_, happened): &(_, Happened)| matches!(happened, Happened::Published { .. });
    assert!(net.sim.in_flight().next().is_none() && !net.happened.iter().any(is_published));
}

#[test]
fn six_a_new_key_and_a_new_secret_cut_nobody_off() {
    let mut net = Net::new(3);
    let mut program = Program::new(1, "program", 7001);
    net.run(5);
    net.happened.clear();
    for number in 1..=3 {
        let new = |secret: &str, key: &str, number| Settings {
            secret: secret.to_owned(),
            symmetric_key: key.to_owned(),
            // Use long rounds, so that the hour until the old key expires takes fewer packets to simulate.
            gossip_round_every: 9,
            ..settings(number)
        };
        let now = net.sim.now;
        net.host(number).configure(now, new("default-overlay-secret", "another key", number));
        net.run(60);
        let now = net.sim.now;
        net.host(number).configure(now, new("another secret", "another key", number));
        net.run(60);
    }
    assert_eq!(net.happened, []);
    // Clients keep the key that they started with, and replies to them use that key.
    let digest = program.digest();
    net.send(&mut program, digest);
    assert!(matches!(&*net.take(&program), [Message::DigestAck(_)]));
    // The overlay keeps working after the old key expires.
    net.run(3_700);
    assert_eq!(net.reachable(1), ["m1", "m2", "m3"]);
}

#[test]
fn seven_subscriptions_of_departed_clients_expire_on_all_daemons() {
    let mut net = Net::new(3);
    let mut program = Program::new(1, "program", 7001);
    net.run(5);
    let subscribe = program.subscribe(&["deployed"]);
    net.send(&mut program, subscribe);
    net.run(12);
    let now = net.sim.now;
    assert_eq!(net.host(3).subscriptions(now).len(), 1);
    // The client disappears without sending an exit message.
    net.run(210);
    let now = net.sim.now;
    for number in 1..=3 {
        assert_eq!(net.host(number).subscriptions(now), []);
    }
}

#[test]
fn eight_the_packets_stay_small_however_many_members_there_are() {
    let mut net = Net::new(2);
    net.run(5);
    for number in 0..600_u16 {
        let [high, low] = number.to_be_bytes();
        let address = SocketAddr::new([10, 1, high, low].into(), PORT);
        let name = format!("a daemon of the original with a long name, number {number}");
        let (port, heartbeat, id) = (PORT.into(), 1_700_000_005, number.to_string());
        let digest =
            Digest { name: name.clone(), port, heartbeat, id, secret: "default-overlay-secret".to_owned() };
        net.datagram(1, address, &gossiperl_packet(&digest.into()));
        let asked =
            std::iter::from_fn(|| net.host(1).next_datagram()).find_map(|sent| digest_id(&sent.bytes));
        let ack = DigestAck { name, heartbeat, reply_id: asked.unwrap(), membership: Vec::new() };
        net.datagram(1, address, &gossiperl_packet(&ack.into()));
    }
    assert_eq!(net.reachable(1).len(), 602);
    net.packet_bytes_max = 0;
    net.run(8);
    assert!((1_000..=1_400).contains(&net.packet_bytes_max), "{}", net.packet_bytes_max);
}

#[test]
fn nine_clients_of_one_host_can_publish_to_each_other() {
    let mut net = Net::new(1);
    let (mut one, mut other) = (Program::new(1, "one", 7001), Program::new(1, "other", 7002));
    for program in [&mut one, &mut other] {
        let subscribe = program.subscribe(&["deployed"]);
        net.send(program, subscribe);
    }
    net.send(&mut one, published("deployed", "1"));
    net.send(&mut other, published("deployed", "2"));
    assert_eq!(net.take_published(&mut one), ["2"]);
    assert_eq!(net.take_published(&mut other), ["1"]);
}

#[test]
fn eleven_no_client_gets_the_secret_of_the_overlay() {
    let mut net = Net::new(2);
    let mut program = Program::new(1, "program", 7001);
    net.run(5);
    let (digest, subscribe) = (program.digest(), program.subscribe(&["deployed", "member_in"]));
    net.send(&mut program, digest);
    net.send(&mut program, subscribe);
    net.send(&mut program, published("deployed", "1"));
    let received = net.take(&program);
    assert!(received.iter().any(|message| matches!(message, Message::DigestForwardedAck(_))));
    assert!(!format!("{received:?}").contains("default-overlay-secret"));
}

/// Builds a message of the type selected by `kind` from arbitrary values.
fn any_message(kind: u8, text: &[String; 4], numbers: (i32, i64, i64)) -> Message {
    let [name, id, secret, other] = text.clone();
    let (port, heartbeat, older) = numbers;
    let event_types = vec![other.clone(), id.clone()];
    match kind {
        0 => Digest { name, port, heartbeat, id, secret }.into(),
        1 => {
            let member = DigestMember { name: other, ip: "10.0.0.9".to_owned(), port, heartbeat: older };
            DigestAck { name, heartbeat, reply_id: id, membership: vec![member] }.into()
        }
        2 => {
            let (event_type, member_name, origin) = (other, name.clone(), secret);
            let subscription = DigestSubscription { event_type, member_name, origin, heartbeat: older };
            DigestSubscriptions { name, heartbeat, reply_id: id, subscriptions: vec![subscription] }.into()
        }
        3 => DigestSubscribe { name, heartbeat, id, event_types, secret }.into(),
        4 => DigestUnsubscribe { name, heartbeat, id, event_types, secret }.into(),
        5 => DigestForwardedAck { name, reply_id: id, secret }.into(),
        6 => DigestExit { name, heartbeat, secret }.into(),
        7 => DigestEvent { event_type: other, event_object: name, heartbeat }.into(),
        8 => {
            let (error_entity, error_entity_name, error_message) = (id.clone(), secret, other);
            let error_code = port;
            DigestError {
                name,
                heartbeat,
                error_code,
                error_entity,
                error_entity_name,
                error_message,
                reply_id: id,
            }
            .into()
        }
        _ => published(&other, &id),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The pattern for the random strings includes valid names and secrets, so that some messages pass
    /// validation.
    #[test]
    fn the_daemon_survives_any_message_from_a_key_holder(
        messages in prop::collection::vec(
            (
                0..10_u8,
                prop::array::uniform4("m1|m2|hello|default-overlay-secret|member_in|.{0,300}"),
                (any::<i32>(), any::<i64>(), any::<i64>()),
                any::<bool>(),
            ),
            1..20,
        ),
    ) {
        let mut net = Net::new(2);
        net.run(3);
        for (kind, text, numbers, is_client) in messages {
            let from = if is_client { ([127, 0, 0, 1], 7001) } else { STRANGER };
            net.datagram(1, from, &gossiperl_packet(&any_message(kind, &text, numbers)));
            // Discard the replies to the client.
            while net.host(1).next_datagram().is_some() {}
            net.run(1);
        }
        prop_assert!(net.reachable(1).contains(&"m2".to_owned()));
        prop_assert!(net.reachable(2).contains(&"m1".to_owned()));
    }
}
