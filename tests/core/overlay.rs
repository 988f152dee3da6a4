//! Tests whole servers of an overlay over simulated streams.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
use std::time::Duration;

use ovid::agent::Wire;
use ovid::grid::BoxAddress;
use ovid::server::{PortKind, Server};
use ovid::sim::servers::{Visitor, overlay_lab};
use ovid::time::Time;
use ovid_overlay::{Blob, BroadcastMessage, Control, Message, MessageId, PlumtreeMessage, ServiceMessage};
use ovid_server::server::{Action, ConnId, OutQueue, OverlayStatus};
use sha2::{Digest, Sha256};

use crate::core::world::World;

/// A difference between the connections and the active views of servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    /// A connection to a server that is not a neighbour, or a second connection to the same neighbour.
    Connection { server: u16, connection: u64 },
    /// A neighbour without a connection, or a neighbour relation that is not mutual.
    Neighbour { server: u16, neighbour: u16 },
}

impl World {
    fn overlay_status(&mut self, id: u16) -> OverlayStatus {
        serde_json::from_str(&self.ask_now(id, "status")).expect("a status")
    }

    /// The ids of a server's neighbours.
    fn neighbours(&mut self, id: u16) -> BTreeSet<u16> {
        let answer = self.ask_now(id, "peers");
        let peers = answer.strip_prefix("peers ").expect("an answer to peers");
        let number = |peer: &str| peer.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
        peers.split(',').filter_map(number).map(|port| port - 3000).collect()
    }

    /// The current differences between connections and active views.
    fn differences(&mut self) -> BTreeSet<Difference> {
        let running = self.running();
        let neighbours: BTreeMap<u16, BTreeSet<u16>> =
            running.into_iter().map(|id| (id, self.neighbours(id))).collect();
        let mut differences = BTreeSet::new();
        for (id, theirs) in &neighbours {
            let mut unlinked = theirs.clone();
            for (connection, other) in self.connections(*id) {
                if !other.is_some_and(|other| unlinked.remove(&other)) {
                    differences.insert(Difference::Connection { server: *id, connection });
                }
            }
            let knows = |other: &u16| neighbours.get(other).is_some_and(|theirs| theirs.contains(id));
            let alone = theirs.iter().filter(|other| unlinked.contains(other) || !knows(other));
            differences.extend(alone.map(|other| Difference::Neighbour { server: *id, neighbour: *other }));
        }
        differences
    }

    /// A master that has sent `watch` to server `id`.
    fn watcher(&mut self, id: u16) -> Visitor {
        let watcher = self.connect(id, PortKind::Masters);
        self.send(watcher, b"watch\n");
        self.run_ms(50);
        assert_eq!(self.lines(watcher), ["watching"]);
        watcher
    }

    fn lines(&mut self, visitor: Visitor) -> Vec<String> {
        let bytes = self.take(visitor);
        String::from_utf8(bytes).expect("UTF-8").lines().map(str::to_owned).collect()
    }

    fn broadcast(&mut self, id: u16, text: &str) {
        assert_eq!(self.ask_now(id, &format!("broadcast {text}")), "");
    }

    /// Waits until the log of every running server contains these messages, in any order.
    fn await_in_all_logs(&mut self, messages: &[String]) {
        let wanted: BTreeSet<&String> = messages.iter().collect();
        self.wait_until("all logs hold the last messages", |world| {
            world.running().into_iter().all(|id| {
                let answer = world.ask_now(id, "get");
                let log: BTreeSet<String> =
                    answer.trim_start_matches("messages ").split(',').map(str::to_owned).collect();
                wanted.iter().all(|message| log.contains(*message))
            })
        });
    }
}

#[test]
fn messages_reach_all_servers_in_the_order_of_their_senders() {
    let mut world = World::of_overlay(20, 1);
    for id in 0..20 {
        assert!(world.neighbours(id).len() <= 5, "a sparse graph");
    }
    let mut messages = Vec::new();
    for round in 0..10 {
        for id in 0..20 {
            messages.push(format!("{id}-{round}"));
            world.broadcast(id, &format!("{id}-{round}"));
        }
        world.run_ms(5);
    }
    world.await_in_all_logs(&messages);
    for id in 0..20 {
        let log = world.log(id);
        assert_eq!(log.len(), messages.len(), "each once");
        for sender in 0..20 {
            let theirs: Vec<&String> =
                log.iter().filter(|message| message.starts_with(&format!("{sender}-"))).collect();
            let expected: Vec<String> = (0..10).map(|round| format!("{sender}-{round}")).collect();
            assert_eq!(theirs, expected.iter().collect::<Vec<_>>(), "at server {id}");
        }
    }
}

/// One-shot messages use separate connections, and neighbours change, so there can briefly be more
/// connections than neighbours. No such difference may persist. The test checks every millisecond: one-shot
/// messages are sent at the same point in each second here, so a check once per second would always find an
/// extra connection.
#[test]
fn connections_match_the_active_views() {
    const LASTS_MS_MAX: u32 = 50;
    for seed in ovid_sim::tiers::sample([2, 3]) {
        let mut world = World::of_overlay(15, seed);
        world.run_ms(10_000);
        let (mut lasting, mut seen) = (BTreeMap::new(), 0);
        for _ in 0..5_000 {
            world.run_ms(1);
            let differences = world.differences();
            lasting.retain(|difference, _| differences.contains(difference));
            for difference in differences {
                let ms = lasting.entry(difference).or_insert(0);
                *ms += 1;
                seen += u32::from(*ms == 1);
                assert!(*ms <= LASTS_MS_MAX, "seed {seed}: {difference:?}, for {ms} ms at {:?}", world.now());
            }
        }
        assert!(seen > 0, "no one-shot message was ever seen in flight");
    }
}

#[test]
fn dead_servers_are_detected_and_the_others_stay_connected() {
    let mut world = World::of_overlay(20, 3);
    for id in (0..20).filter(|id| id % 2 == 0) {
        world.kill(id);
    }
    let living: Vec<u16> = (0..20).filter(|id| id % 2 == 1).collect();
    world.await_all_see(&living);
    let messages: Vec<String> = living.iter().map(|id| format!("after-{id}")).collect();
    for id in &living {
        world.broadcast(*id, &format!("after-{id}"));
    }
    world.await_in_all_logs(&messages);
    world.start(4);
    let living: Vec<u16> = (0..20).filter(|id| id % 2 == 1 || *id == 4).collect();
    world.await_all_see(&living);
}

#[test]
fn partitions_merge_again() {
    let mut world = World::of_overlay(16, 4);
    let (west, east): (Vec<u16>, Vec<u16>) = (0..16).partition(|id| id % 2 == 0);
    let cuts = [world.part(&west, &east), world.part(&east, &west)];
    world.run_ms(20_000);
    for id in &west {
        let neighbours = world.neighbours(*id);
        assert!(neighbours.iter().all(|other| west.contains(other)), "{id} has given up {neighbours:?}");
    }
    for cut in cuts {
        world.heal(cut);
    }
    world.await_all_see(&(0..16).collect::<Vec<_>>());
    world.broadcast(0, "together again");
    world.await_in_all_logs(&["together again".to_owned()]);
}

#[test]
fn watchers_are_notified_of_neighbours_and_their_messages() {
    let mut world = World::of_overlay(3, 5);
    assert_eq!(world.neighbours(0), BTreeSet::from([1, 2]));
    let watcher = world.watcher(0);
    assert_eq!(world.ask(1, "send 127.0.0.1:3000 aGVsbG8="), "sent 127.0.0.1:3000");
    world.run_ms(100);
    assert_eq!(world.lines(watcher), ["message 127.0.0.1:3001 aGVsbG8="]);
    world.kill(2);
    world.run_ms(2_000);
    let lines = world.lines(watcher);
    assert!(
        lines.iter().any(
            |line| line == "link_down 127.0.0.1:3002 broken" || line == "link_down 127.0.0.1:3002 closed"
        ),
        "{lines:?}"
    );
    world.start(2);
    world.wait_until("2 is back", |world| world.neighbours(0).contains(&2));
    let lines = world.lines(watcher);
    assert!(lines.contains(&"link_up 127.0.0.1:3002".to_owned()), "{lines:?}");
}

/// Takes the lines in the send queue of a connection.
fn take_lines(server: &mut Server, conn: ConnId, now: Time) -> Vec<String> {
    let Some(queue) = server.outgoing(conn) else { return Vec::new() };
    let bytes = queue.slices().iter().map(|slice| slice.to_vec()).collect::<Vec<_>>().concat();
    if !bytes.is_empty() {
        server.wrote(conn, bytes.len(), now);
    }
    String::from_utf8(bytes).expect("UTF-8").lines().map(str::to_owned).collect()
}

/// Encodes a length-prefixed frame.
fn frame(parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&u32::try_from(body.len()).expect("short").to_be_bytes()[..], &body].concat()
}

/// The first bytes of a connection: the number of the overlay, and the greeting of a server with this
/// address.
fn greeting(purpose: u8, from: &str) -> Vec<u8> {
    const SERVERS: &[u8] = b"ovid server";
    let from: SocketAddrV4 = from.parse().expect("an address");
    let address = [&[4][..], &from.ip().octets(), &from.port().to_be_bytes()].concat();
    let number = &Sha256::digest(SERVERS)[..8];
    [number, &frame(&[&[1, purpose], &address, &[0; 8], SERVERS])].concat()
}

const LINK: u8 = 0;
const ONE_SHOT: u8 = 1;

fn message_frame(message: &Message<BoxAddress, ServiceMessage<BoxAddress>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    frame(&[&[1], &bytes])
}

/// The frame of a broadcast from server 7.
fn gossip(seq: u64, text: &str) -> Vec<u8> {
    let id = MessageId { source: "127.0.0.1:3007".parse().expect("an address"), incarnation: 1, seq };
    // The first byte marks a message of the chatroom.
    let payload = Blob(format!("\0msg 7 {text}\n").into());
    let gossip = PlumtreeMessage::Gossip { id, round: 0, payload };
    message_frame(&Message::Payload(ServiceMessage::Broadcast(BroadcastMessage::Tree(gossip))))
}

/// The active view has room for one neighbour, so the second neighbour evicts the first. The first never
/// closes its link, so watchers see it go down when the request timeout expires. At the same moment the
/// server stops waiting for the missing broadcast 2, so broadcast 3 is delivered in the same turn.
#[test]
fn watchers_get_link_events_and_broadcasts_in_order() {
    let mut now = Time::ZERO;
    let mut server = overlay_lab(10, |_, setup| {
        setup.options.active_size = 1;
        setup.options.k_active = 1;
        setup.options.keep_alive = Duration::ZERO;
        setup.options.timeout = Duration::from_secs(5);
        setup.contacts.clear();
    })(0, 1, now);
    let master = server.accepted(PortKind::Masters, now);
    server.received(master, b"watch broadcasts\n", now);
    for (number, broadcasts) in [(1, vec![gossip(1, "one"), gossip(3, "three")]), (2, Vec::new())] {
        let link = server.accepted(PortKind::Links, now);
        server.received(link, &greeting(LINK, &format!("127.0.0.1:300{number}")), now);
        server.received(link, &message_frame(&Message::Control(Control::Join)), now);
        for broadcast in broadcasts {
            server.received(link, &broadcast, now);
        }
    }
    let expected = ["watching", "link_up 127.0.0.1:3001", "msg 7 one", "link_up 127.0.0.1:3002"];
    assert_eq!(take_lines(&mut server, master, now), expected);
    while now < Time::ZERO + Duration::from_secs(5) {
        assert_eq!(take_lines(&mut server, master, now), [""; 0], "at {now:?}");
        now = server.deadline();
        server.timeout(now);
    }
    assert_eq!(now, Time::ZERO + Duration::from_secs(5));
    assert_eq!(take_lines(&mut server, master, now), ["link_down 127.0.0.1:3001 demoted", "msg 7 three"]);
}

#[test]
fn invalid_commands_are_answered_with_the_reason() {
    let mut world = World::of_overlay(2, 6);
    assert_eq!(world.ask(0, "peers"), "peers 127.0.0.1:3001");
    assert_eq!(world.ask(0, "join 127.0.0.1:3001"), "joining 127.0.0.1:3001");
    for (command, word) in [
        ("join nowhere", "address"),
        ("join 127.0.0.1:3000", "address"),
        ("send 127.0.0.1:3001", "usage"),
        ("send 127.0.0.1:3009 aGk=", "peer"),
        ("send 127.0.0.1:3001 %%%", "base64"),
    ] {
        let answer = world.ask(0, command);
        assert!(answer.starts_with(&format!("error {word} ")), "{command}: {answer}");
    }
    assert!(world.ask(0, "dance").starts_with("error unknown command"));
    assert_eq!(world.ask(0, "alive"), "alive 0,1");
    let status = world.overlay_status(0);
    assert_eq!((status.id, status.n, status.active), (0, 2, vec!["127.0.0.1:3001".to_owned()]));
}

#[test]
fn watchers_are_notified_of_a_failed_join() {
    let mut world = World::of_overlay(3, 11);
    let watcher = world.watcher(0);
    assert_eq!(world.ask(0, "join 127.0.0.1:4999"), "joining 127.0.0.1:4999");
    let mut lines = Vec::new();
    world.wait_until("the failed join is reported", |world| {
        lines.extend(world.lines(watcher));
        lines.iter().any(|line| line.starts_with("join_failed 127.0.0.1:4999 "))
    });
}

#[test]
fn programs_that_join_after_each_lost_link_cause_no_storm() {
    let mut world = World::of_overlay(24, 12);
    let watchers: Vec<Visitor> = (0..24).map(|id| world.watcher(id)).collect();
    let mut lost = 0;
    // These joins evict neighbours, and the watchers answer each lost link with another join.
    for id in 0..24 {
        world.ask(id, &format!("join 127.0.0.1:{}", 3_000 + (id + 12) % 24));
    }
    for _ in 0..2_000 {
        world.run_ms(10);
        for watcher in &watchers {
            for line in world.lines(*watcher) {
                if let Some(peer) = line.strip_prefix("link_down ").and_then(|rest| rest.split(' ').next()) {
                    lost += 1;
                    world.send(*watcher, format!("join {peer}\n").as_bytes());
                }
            }
        }
    }
    assert!((1..2_000).contains(&lost), "{lost} links lost in 20 s");
    world.await_all_see(&(0..24).collect::<Vec<_>>());
}

#[test]
fn a_dead_server_is_not_dialled_forever() {
    let (gone, lives) = ("127.0.0.1:3001", "127.0.0.1:3002");
    let mut now = Time::ZERO;
    let mut server = overlay_lab(3, |_, setup| setup.contacts.clear())(0, 1, now);
    let mut links = Vec::new();
    for peer in [gone, lives] {
        let link = server.accepted(PortKind::Links, now);
        server.received(link, &greeting(LINK, peer), now);
        server.received(link, &message_frame(&Message::Control(Control::Join)), now);
        links.push(link);
    }
    server.ended(links[0], now);
    let mut last_dial = now;
    while now < Time::ZERO + Duration::from_hours(3) {
        while let Some(action) = server.next_action() {
            if let Action::Dial { conn, address } = action {
                assert_eq!(address, gone.parse().expect("an address"));
                last_dial = now;
                server.refused(conn, "nobody listens", now);
            }
        }
        let waiting = server.outgoing(links[1]).map_or(0, OutQueue::bytes);
        server.wrote(links[1], waiting, now);
        // The other server sends a keep-alive.
        server.received(links[1], &message_frame(&Message::Control(Control::KeepAlive(None))), now);
        now = server.deadline().max(now + Duration::from_millis(1));
        server.timeout(now);
    }
    let dialled_for = last_dial.since(Time::ZERO);
    assert!(dialled_for > Duration::from_secs(300), "it may be started again: {dialled_for:?}");
    assert!(dialled_for < Duration::from_mins(30), "{dialled_for:?}");
}

#[test]
fn a_full_log_drops_old_messages_and_watchers_get_all() {
    let mut world = World::of_machines(2, 13);
    let mut maker = overlay_lab(2, |settings, _| settings.log_bytes_max = 100);
    for id in 0..2 {
        let server = maker(id, 1, world.now());
        world.host(id, server);
    }
    world.await_all_see(&[0, 1]);
    let watcher = world.connect(1, PortKind::Masters);
    world.send(watcher, b"watch broadcasts\n");
    for number in 0..100 {
        world.broadcast(0, &format!("message-{number}"));
        world.run_ms(20);
    }
    world.await_in_all_logs(&["message-98".to_owned(), "message-99".to_owned()]);
    let received = world.lines(watcher).iter().filter(|line| line.starts_with("msg 0 ")).count();
    assert_eq!(received, 100);
    let counters = world.overlay_status(0).counters;
    assert_eq!((counters["broadcasts_refused"], counters["messages_dropped"]), (0, 0));
    assert_eq!(counters["messages"] + counters["messages_forgotten"], 100);
}

#[test]
fn a_line_of_the_maximum_length_breaks_no_link() {
    let mut world = World::of_overlay(3, 9);
    let watcher = world.watcher(1);
    let message = "x".repeat((1 << 20) - "broadcast ".len() - 1);
    let master = world.connect(0, PortKind::Masters);
    world.send(master, format!("broadcast before\nbroadcast {message}\nbroadcast behind\n").as_bytes());
    world.await_in_all_logs(&["before".to_owned(), message, "behind".to_owned()]);
    assert_eq!(world.lines(watcher), [""; 0], "no link has gone down");
}

#[test]
fn a_long_one_shot_message_is_rejected() {
    let mut world = World::of_overlay(2, 10);
    let stranger = world.connect(0, PortKind::Links);
    world.send(stranger, &[greeting(ONE_SHOT, "127.0.0.1:9"), 1_000_000_u32.to_be_bytes().to_vec()].concat());
    world.run_ms(100);
    assert!(world.is_closed(stranger), "a server must not buffer a million bytes from an unknown peer");
}

#[test]
fn invalid_data_from_unknown_peers_does_not_affect_the_grid() {
    let mut world = World::of_overlay(5, 7);
    let of = |purpose, then: &[u8]| [&greeting(purpose, "127.0.0.1:9")[..], then].concat();
    let rubbish: [Vec<u8>; 8] = [
        of(LINK, &frame(&[b"\x01\xff\xff\xff"])),
        of(LINK, &frame(&[b"\x09"])),
        of(LINK, b"\xff\xff\xff\xff"),
        of(ONE_SHOT, &frame(&[b"\x02\x07\x00"])),
        of(ONE_SHOT, b"no frame at all"),
        greeting(7, "127.0.0.1:9"),
        b"ping 3\n".to_vec(),
        b"\n\n\n".to_vec(),
    ];
    for round in 0..200 {
        let id = u16::try_from(world.random(5)).expect("small");
        let stranger = world.connect(id, PortKind::Links);
        let piece = &rubbish[world.random(rubbish.len())];
        world.send(stranger, piece);
        if round % 3 == 0 {
            world.hang_up(stranger);
        }
        world.run_ms(20);
    }
    // Announce more unreachable addresses than the server's connection limit.
    for port in 20_000..25_000 {
        let stranger = world.connect(0, PortKind::Links);
        world.send(stranger, &greeting(LINK, &format!("127.0.0.1:{port}")));
        world.run_ms(1);
        world.hang_up(stranger);
    }
    world.run_ms(3_000);
    world.await_all_see(&[0, 1, 2, 3, 4]);
    world.broadcast(3, "still here");
    world.await_in_all_logs(&["still here".to_owned()]);
}

#[test]
fn a_frozen_server_is_detected_and_comes_back() {
    let mut world = World::of_overlay(8, 8);
    world.pause(3);
    let others: Vec<u16> = (0..8).filter(|id| *id != 3).collect();
    world.wait_until("the failure of 3 is detected", |world| {
        others.iter().all(|id| !world.ask_now(*id, "alive").split([' ', ',']).any(|word| word == "3"))
    });
    world.resume(3);
    world.await_all_see(&(0..8).collect::<Vec<_>>());
}
