use std::collections::BTreeMap;

use super::*;
use crate::daemon::gossiperl::clients::LocalClients;
use crate::daemon::gossiperl::message::{DigestEvent, DigestExit, DigestUnsubscribe};
use crate::daemon::model::{Event, Member, MemberState};

/// The local clients of an overlay that uses the native protocol.
struct Local {
    clients: LocalClients,
    now: Time,
}

impl Local {
    fn new() -> Self {
        Self { clients: LocalClients::new(settings(1), host(1)), now: Time::ZERO }
    }

    fn send(&mut self, program: &mut Program, message: impl Into<Message>) -> Vec<(u16, Message)> {
        let packet = program.seal(&message.into());
        assert!(self.clients.datagram(self.now, program.address, &packet));
        self.take()
    }

    /// Advances time, with each program in `alive` sending a digest every two seconds.
    fn pass(&mut self, seconds: u64, alive: &mut [&mut Program]) -> Vec<(u16, Message)> {
        let mut sent = Vec::new();
        for second in 0..seconds {
            self.now = self.now + Duration::from_secs(1);
            self.clients.timeout(self.now);
            for program in alive.iter_mut().filter(|_| second % 2 == 0) {
                let digest = program.digest();
                sent.extend(self.send(program, digest));
            }
            sent.extend(self.take());
        }
        sent.retain(|(_, message)| !matches!(message, Message::DigestAck(_)));
        sent
    }

    fn take(&mut self) -> Vec<(u16, Message)> {
        let keys = Keyring::new(KEY);
        let datagrams = std::iter::from_fn(|| self.clients.next_datagram());
        let opened = datagrams.map(|datagram| {
            assert!(datagram.bytes.len() <= 1_024, "the Java client would truncate this datagram");
            let opened = keys.open(Time::ZERO, &datagram.bytes, |plain| message::decode(plain).ok());
            (datagram.to.port(), opened.expect("the key of the client").content)
        });
        opened.collect()
    }

    fn connected(&mut self, name: &'static str, port: u16, kinds: &[&str]) -> Program {
        let mut program = Program::new(1, name, port);
        let digest = program.digest();
        self.send(&mut program, digest);
        let subscribe = program.subscribe(kinds);
        self.send(&mut program, subscribe);
        program
    }

    fn event(&mut self, name: &str, state: MemberState) -> Vec<(u16, Message)> {
        self.clients.member_changed(self.now, &member(name, state));
        self.take()
    }
}

fn member(name: &str, state: MemberState) -> Member {
    Member {
        name: name.to_owned(),
        id: 1,
        address: SocketAddr::new(ip(9), 7000),
        state,
        rack: String::new(),
        tags: BTreeMap::new(),
        coordinate: crate::daemon::coordinate::Coordinate::default(),
    }
}

fn kinds(sent: &[(u16, Message)]) -> Vec<(u16, &str)> {
    let kind = |message| match message {
        &Message::DigestEvent(DigestEvent { ref event_type, .. }) => &**event_type,
        message => message.kind(),
    };
    sent.iter().map(|(port, message)| (*port, kind(message))).collect()
}

#[test]
fn a_digest_is_answered_with_the_daemon_and_its_clients() {
    let mut local = Local::new();
    local.connected("other", 7001, &[]);
    let mut program = Program::new(1, "mine", 7002);
    let digest = program.digest();
    let sent = local.send(&mut program, digest.clone());
    let [(7002, Message::DigestAck(ack))] = &*sent else { panic!("{sent:?}") };
    let names: Vec<&str> = ack.membership.iter().map(|member| &*member.name).collect();
    assert_eq!((names, &ack.reply_id), (vec!["m1", "mine", "other"], &digest.id));
    assert_eq!(ack.heartbeat, 1_700_000_000);
}

#[test]
fn acks_stay_within_the_client_packet_limit() {
    let mut local = Local::new();
    for number in 0..200 {
        let name: &'static str = format!("a client with a long name, number {number}").leak();
        let mut program = Program::new(1, name, 8_000 + number);
        let digest = program.digest();
        let sent = local.send(&mut program, digest);
        assert!(!sent.is_empty() && sent.len() < 20, "{}", sent.len());
    }
}

#[test]
fn a_published_message_reaches_all_subscribers_except_its_publisher_and_is_forwarded_once() {
    let mut local = Local::new();
    let mut publisher = local.connected("publisher", 7001, &["deployed"]);
    let mut subscriber = local.connected("subscriber", 7002, &["deployed"]);
    local.connected("other", 7003, &["scaled"]);
    while local.clients.next_happened().is_some() {}

    let sent = local.send(&mut publisher, published("deployed", "1"));
    assert_eq!(kinds(&sent), [(7001, "digestForwardedAck"), (7002, "deployed")]);
    // A publisher that missed the ack retransmits.
    let again = local.send(&mut publisher, published("deployed", "1"));
    assert_eq!(kinds(&again), [(7001, "digestForwardedAck")]);
    let happened = local.clients.next_happened();
    assert!(matches!(&happened, Some(Happened::Published { by, .. }) if by == "publisher"), "{happened:?}");
    assert_eq!(local.clients.next_happened(), None);

    // The cluster delivers the message to the publisher's own daemon too, which drops it as a duplicate.
    let Some(Happened::Published { message, .. }) = happened else { panic!() };
    let event = Event { name: "deployed".to_owned(), payload: message.envelope, ..Event::default() };
    local.clients.publish(local.now, &event);
    assert_eq!(local.take(), []);

    // The message is retransmitted until the subscriber acknowledges it.
    let mut alive = [&mut publisher, &mut subscriber];
    let repeated = local.pass(11, &mut alive);
    assert_eq!(kinds(&repeated), [(7002, "deployed"), (7002, "deployed")]);
    let ack = subscriber.ack("1");
    local.send(&mut subscriber, ack);
    assert_eq!(local.pass(11, &mut [&mut publisher, &mut subscriber]), []);
}

#[test]
fn client_messages_are_forwarded_unchanged_and_other_events_wrapped() {
    let mut local = Local::new();
    local.connected("subscriber", 7001, &["deployed"]);
    let Message::Published(message) = published("deployed", "1") else { panic!() };
    let event = |payload| Event { id: 5, name: "deployed".to_owned(), payload, ..Event::default() };
    local.clients.publish(local.now, &event(message.envelope.clone()));
    assert_eq!(local.take(), [(7001, Message::Published(message))]);
    local.clients.publish(local.now, &event("v42".into()));
    let wrapped = Published::of_bytes("deployed", b"v42", format!("{:032x}", 5));
    assert_eq!(local.take(), [(7001, Message::Published(wrapped))]);
}

#[test]
fn events_about_members_follow_their_states() {
    let mut local = Local::new();
    let all = [
        "member_in",
        "member_quarantine",
        "member_unreachable",
        "member_rejoin",
        "member_drop",
        "member_out",
    ];
    local.connected("watcher", 7001, &all);
    let mut states = |state| {
        let sent = local.event("m9", state);
        kinds(&sent).into_iter().map(|(_, kind)| kind.to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(states(MemberState::Alive), ["member_in"]);
    assert!(states(MemberState::Suspected).is_empty() && states(MemberState::Alive).is_empty());
    assert_eq!(states(MemberState::Failed), ["member_quarantine", "member_unreachable"]);
    assert_eq!(states(MemberState::Alive), ["member_rejoin"]);
    assert_eq!(states(MemberState::Left), ["member_out"]);
    assert!(states(MemberState::Left).is_empty());
    local.event("m9", MemberState::Failed);
    local.clients.member_forgotten(local.now, "m9");
    assert_eq!(kinds(&local.take()), [(7001, "member_drop"), (7001, "member_out")]);
}

#[test]
fn a_silent_client_times_out_in_stages_and_gets_its_messages_when_it_is_back() {
    let mut local = Local::new();
    let all = ["member_quarantine", "member_unreachable", "member_rejoin", "member_drop", "member_out"];
    let mut watcher = local.connected("watcher", 7001, &all);
    let mut silent = local.connected("silent", 7002, &["deployed"]);
    let steps = local.pass(31, &mut [&mut watcher]);
    assert_eq!(kinds(&steps), [(7001, "member_quarantine"), (7001, "member_unreachable")]);

    local.send(&mut watcher, published("deployed", "1"));
    let digest = silent.digest();
    let back = local.send(&mut silent, digest);
    assert_eq!(kinds(&back), [(7001, "member_rejoin"), (7002, "deployed"), (7002, "digestAck")]);

    let steps = local.pass(185, &mut [&mut watcher]);
    let events: Vec<_> = kinds(&steps).into_iter().filter(|(port, _)| *port == 7001).collect();
    assert_eq!(events.last(), Some(&(7001, "member_out")));
    assert_eq!(local.clients.members(local.now).len(), 2);
}

#[test]
fn a_pause_of_this_daemon_does_not_time_out_its_clients() {
    let mut local = Local::new();
    let mut watcher = local.connected("watcher", 7001, &["member_quarantine"]);
    local.connected("other", 7002, &[]);
    local.pass(3, &mut [&mut watcher]);
    local.now = local.now + Duration::from_secs(3_600);
    local.clients.timeout(local.now);
    assert_eq!(local.take(), []);
}

#[test]
fn a_name_belongs_to_its_first_secret_until_the_client_is_gone() {
    let mut local = Local::new();
    let mut first = local.connected("name", 7001, &[]);
    let mut second = Program::new(1, "name", 7002);
    let stolen = |second: &mut Program| Digest { secret: "other".to_owned(), ..second.digest() };
    let (digest, again) = (stolen(&mut second), stolen(&mut second));
    let sent = local.send(&mut second, digest.clone());
    let [(7002, Message::DigestError(error))] = &*sent else { panic!("{sent:?}") };
    assert_eq!((error.error_code, &error.reply_id), (401, &digest.id));
    // Erlang clients restart after an error, so errors are limited to one per minute.
    assert_eq!(local.send(&mut second, again), []);

    local.pass(40, &mut []);
    let digest = stolen(&mut second);
    assert_eq!(kinds(&local.send(&mut second, digest)), [(7002, "digestAck")]);
    let digest = first.digest();
    assert_eq!(kinds(&local.send(&mut first, digest)), [(7001, "digestError")]);
}

#[test]
fn a_client_can_subscribe_first_and_leaves_nothing_behind() {
    let mut local = Local::new();
    let mut program = Program::new(1, "early", 7001);
    let subscribe = program.subscribe(&["deployed", "scaled"]);
    assert_eq!(kinds(&local.send(&mut program, subscribe)), [(7001, "digestSubscribeAck")]);
    assert_eq!(local.clients.subscriptions(local.now).len(), 2);

    let DigestSubscribe { name, heartbeat, id, secret, .. } = program.subscribe(&[]);
    let event_types = vec!["scaled".to_owned()];
    let digest = DigestUnsubscribe { name, heartbeat, id, event_types, secret };
    assert_eq!(kinds(&local.send(&mut program, digest)), [(7001, "digestUnsubscribeAck")]);
    assert_eq!(local.clients.subscriptions(local.now).len(), 1);

    let exit =
        |secret: &str| DigestExit { name: "early".to_owned(), heartbeat: 2, secret: secret.to_owned() };
    assert_eq!(kinds(&local.send(&mut program, exit("wrong"))), [(7001, "digestError")]);
    local.send(&mut program, exit("secret of early"));
    assert_eq!(local.clients.subscriptions(local.now), []);
}
