//! Tests servers that speak the `gen_hypar` protocol. Some tests run a single server and imitate its Erlang
//! peers byte by byte. Others run whole grids over simulated streams.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use ovid::agents::overlay::Dialect;
use ovid::rng::Rng;
use ovid::server::{OverlaySetup, PortKind, Server};
use ovid::sim::servers::overlay_lab;
use ovid::time::Time;
use ovid_agent::wire::{HyparCutter, HyparFrame};
use ovid_server::server::{Action, ConnId};

use crate::core::world::World;

/// A single server, and the actions that it has requested from its host.
struct Alone {
    server: Server,
    now: Time,
    /// The pending dials, which [`Alone::dialled`] removes.
    dials: Vec<(ConnId, SocketAddr)>,
    /// The connections that the server has closed.
    closed: BTreeSet<ConnId>,
    /// The bytes that the server has sent and the test has not read yet.
    sent: BTreeMap<ConnId, Vec<u8>>,
    master: ConnId,
}

impl Alone {
    /// A server at 127.0.0.1:3000 that joins through `contact`.
    fn with_contact(contact: Option<&str>) -> Self {
        let contact: Option<SocketAddr> = contact.map(|contact| contact.parse().expect("an address"));
        let mut maker = overlay_lab(2, move |_, setup| {
            tune(setup);
            setup.contacts.retain(|_| false);
            setup.contacts.extend(contact.map(ovid::grid::BoxAddress::new));
        });
        let mut server = maker(0, 1, Time::ZERO);
        let master = server.accepted(PortKind::Masters, Time::ZERO);
        let (dials, closed, sent) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        let mut alone = Self { server, now: Time::ZERO, dials, closed, sent, master };
        alone.ask("watch");
        alone
    }

    /// Carries out the requested actions.
    fn carry_out(&mut self) {
        loop {
            while let Some(action) = self.server.next_action() {
                match action {
                    Action::Dial { conn, address } => self.dials.push((conn, address)),
                    Action::Drain(conn) => self.server.drained(conn, self.now),
                    Action::Close(conn) | Action::Finish(conn) => {
                        self.closed.insert(conn);
                    }
                    action => panic!("unexpected {action:?}"),
                }
            }
            let touched = self.server.next_touched().or_else(|| self.server.next_touched_outside());
            let Some(conn) = touched else { break };
            let Some(queue) = self.server.outgoing(conn) else { continue };
            let bytes: Vec<u8> = queue.slices().iter().flat_map(|slice| slice.to_vec()).collect();
            if bytes.is_empty() {
                continue;
            }
            self.sent.entry(conn).or_default().extend_from_slice(&bytes);
            self.server.wrote(conn, bytes.len(), self.now);
        }
    }

    /// Returns the connection of the next dial, which must be to `address`.
    fn dialled(&mut self, address: &str) -> ConnId {
        self.carry_out();
        assert!(!self.dials.is_empty(), "{address} is not dialled");
        let (conn, to) = self.dials.remove(0);
        assert_eq!(to, address.parse().expect("an address"));
        conn
    }

    /// Refuses all dials until there is one to `address`.
    fn refuse_all_but(&mut self, address: &str) {
        let address = address.parse().expect("an address");
        for _ in 0..100 {
            self.carry_out();
            let (wanted, others): (Vec<_>, Vec<_>) =
                std::mem::take(&mut self.dials).into_iter().partition(|(_, to)| *to == address);
            self.dials = wanted;
            for (conn, _) in others {
                self.server.failed(conn, "refused", self.now);
            }
            if !self.dials.is_empty() {
                return;
            }
            self.wait_ms(100);
        }
    }

    /// Completes the next dial, which must be to `address`.
    fn connected(&mut self, address: &str) -> ConnId {
        let conn = self.dialled(address);
        self.server.connected(conn, self.now);
        self.server.timeout(self.now);
        self.carry_out();
        conn
    }

    /// Accepts a peer that sends `bytes` one byte at a time.
    fn accept(&mut self, bytes: &[u8]) -> ConnId {
        let conn = self.server.accepted(PortKind::Links, self.now);
        for byte in bytes {
            self.receive(conn, &[*byte]);
        }
        conn
    }

    fn receive(&mut self, conn: ConnId, bytes: &[u8]) {
        self.server.received(conn, bytes, self.now);
        self.carry_out();
    }

    fn take_sent(&mut self, conn: ConnId) -> Vec<u8> {
        self.carry_out();
        self.sent.remove(&conn).unwrap_or_default()
    }

    /// Sends a command, and returns all output to the master since the last one.
    fn ask(&mut self, command: &str) -> String {
        self.receive(self.master, format!("{command}\n").as_bytes());
        String::from_utf8(self.take_sent(self.master)).expect("UTF-8")
    }

    fn wait_ms(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.now < end {
            self.now = self.server.deadline().max(self.now + Duration::from_millis(1)).min(end);
            self.server.timeout(self.now);
            self.carry_out();
        }
    }
}

fn tune(setup: &mut OverlaySetup) {
    setup.options.dialect = Dialect::GenHypar;
    setup.options.shuffle_period = Duration::from_secs(1);
    setup.options.timeout = Duration::from_secs(1);
}

fn frame(frame: &HyparFrame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes
}

/// The first bytes of a connection that starts with this frame.
fn first_bytes(first: &HyparFrame<'_>) -> Vec<u8> {
    [&b"hypar"[..], &frame(first)].concat()
}

fn id(address: &str) -> std::net::SocketAddrV4 {
    address.parse().expect("an address")
}

const ME: &str = "127.0.0.1:3000";
const ERLANG: &str = "10.0.0.9:5000";
const OTHER: &str = "10.0.0.8:5000";

#[test]
fn joining_takes_one_frame_and_no_answer() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let conn = alone.connected(ERLANG);
    assert_eq!(alone.take_sent(conn), b"hypar\0\0\0\x07\x02\x7f\0\0\x01\x0b\xb8");
    assert_eq!(alone.ask("peers"), format!("link_up {ERLANG}\npeers {ERLANG}\n"));
    assert_eq!(alone.ask(&format!("send {ERLANG} aGk=")), format!("sent {ERLANG}\n"));
    assert_eq!(alone.take_sent(conn), b"\0\0\0\x03\x01hi");
    alone.receive(conn, b"\0\0\0\x03\x01ho");
    assert_eq!(alone.ask("alive"), format!("message {ERLANG} aG8=\nalive 0\n"));
}

#[test]
fn a_join_is_accepted_without_an_answer_and_forwarded() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let contact = alone.connected(ERLANG);
    alone.take_sent(contact);
    let newcomer = alone.accept(&first_bytes(&HyparFrame::Join(id(OTHER))));
    assert_eq!(alone.take_sent(newcomer), b"", "there is no answer to a join");
    assert_eq!(alone.take_sent(contact), frame(&HyparFrame::ForwardJoin { joiner: id(OTHER), ttl: 6 }));
    assert_eq!(alone.ask("peers"), format!("link_up {ERLANG}\nlink_up {OTHER}\npeers {OTHER},{ERLANG}\n"));
}

#[test]
fn the_last_server_of_a_random_walk_connects_to_the_new_server() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let contact = alone.connected(ERLANG);
    alone.receive(contact, &frame(&HyparFrame::ForwardJoin { joiner: id(OTHER), ttl: 6 }));
    let newcomer = alone.connected(OTHER);
    assert_eq!(alone.take_sent(newcomer), first_bytes(&HyparFrame::JoinReply(id(ME))));
    assert!(alone.ask("peers").ends_with(&format!("peers {OTHER},{ERLANG}\n")));
}

#[test]
fn a_neighbour_request_is_answered_with_one_byte() {
    let mut alone = Alone::with_contact(None);
    for number in 1..=5 {
        let asker = id(&format!("10.0.0.{number}:5000"));
        let conn = alone.accept(&first_bytes(&HyparFrame::Neighbour { asker, high: false }));
        assert_eq!(alone.take_sent(conn), b"\0\0\0\x01\x01", "there is room");
    }
    let conn = alone.accept(&first_bytes(&HyparFrame::Neighbour { asker: id(OTHER), high: false }));
    assert_eq!(alone.take_sent(conn), b"\0\0\0\x01\0", "there is none");
    let high = HyparFrame::Neighbour { asker: id(ERLANG), high: true };
    let conn = alone.accept(&first_bytes(&high));
    assert_eq!(alone.take_sent(conn), b"\0\0\0\x01\x01", "a request with high priority is always accepted");
    let disconnects: Vec<&Vec<u8>> = alone.sent.values().filter(|sent| sent.ends_with(&[9])).collect();
    assert_eq!(disconnects, [b"\0\0\0\x01\x09"], "one neighbour had to leave");
}

#[test]
fn a_server_becomes_a_neighbour_only_after_its_answer() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let contact = alone.connected(ERLANG);
    alone.take_sent(contact);
    // The shuffle's TTL is 0, so this server answers it. The active view has room, so the server also sends a
    // neighbour request to the shuffle's origin.
    let shuffle = HyparFrame::Shuffle { origin: id(OTHER), ttl: 0, ids: vec![id(OTHER)] };
    alone.receive(contact, &frame(&shuffle));
    let question = first_bytes(&HyparFrame::Neighbour { asker: id(ME), high: false });
    let conns = [alone.connected(OTHER), alone.connected(OTHER)];
    let asked = conns.into_iter().find(|conn| alone.sent.get(conn) == Some(&question));
    let conn = asked.expect("it is asked");
    assert!(alone.ask("peers").ends_with(&format!("peers {ERLANG}\n")), "not before it has agreed");
    // An acceptance followed by an empty message. The two have the same encoding.
    alone.receive(conn, b"\0\0\0\x01\x01\0\0\0\x01\x01");
    let output = alone.ask("peers");
    assert!(
        output.ends_with(&format!("link_up {OTHER}\nmessage {OTHER} \npeers {OTHER},{ERLANG}\n")),
        "{output}"
    );
}

#[test]
fn a_shuffle_is_answered_on_a_separate_connection_without_a_name() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let contact = alone.connected(ERLANG);
    alone.take_sent(contact);
    alone.wait_ms(1_000);
    let shuffle = frame(&HyparFrame::Shuffle { origin: id(ME), ttl: 6, ids: vec![id(ME)] });
    let sent = alone.take_sent(contact);
    assert!(
        sent.windows(shuffle.len()).any(|bytes| bytes == shuffle),
        "its own address comes first: {sent:?}"
    );
    let answer = alone.accept(&first_bytes(&HyparFrame::ShuffleReply { ids: vec![id(OTHER)] }));
    assert!(alone.closed.contains(&answer) && alone.take_sent(answer).is_empty());
    // The active view has room, so the server in the answer gets a neighbour request.
    let asked = alone.connected(OTHER);
    assert_eq!(alone.take_sent(asked), first_bytes(&HyparFrame::Neighbour { asker: id(ME), high: false }));
    let origin = "10.0.0.7:5000";
    let ids = vec![id(origin), id("10.0.0.6:5000")];
    alone.receive(contact, &frame(&HyparFrame::Shuffle { origin: id(origin), ttl: 0, ids }));
    let one_shot = alone.connected(origin);
    let answer = first_bytes(&HyparFrame::ShuffleReply { ids: vec![id(OTHER)] });
    assert_eq!(alone.take_sent(one_shot), answer, "the passive view, which has one entry");
    assert!(alone.closed.contains(&one_shot));
}

#[test]
fn a_server_that_is_disconnected_closes_the_link_because_its_peer_waits_for_that() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let contact = alone.connected(ERLANG);
    alone.ask("peers");
    alone.receive(contact, &frame(&HyparFrame::Disconnect));
    assert!(alone.closed.contains(&contact));
    let output = alone.ask("alive");
    assert!(output.starts_with(&format!("link_down {ERLANG} demoted\n")), "{output}");
}

#[test]
fn a_neighbour_without_keep_alives_is_kept() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    alone.connected(ERLANG);
    alone.wait_ms(600_000);
    assert!(alone.ask("peers").ends_with(&format!("peers {ERLANG}\n")), "nodes of gen_hypar never send one");
}

#[test]
fn simultaneous_dials_leave_one_link_with_one_request() {
    // This server has the larger address, 127.0.0.1, so its own dial is kept.
    let mut alone = Alone::with_contact(Some(ERLANG));
    let ours = alone.connected(ERLANG);
    let theirs = alone.accept(&first_bytes(&HyparFrame::Join(id(ERLANG))));
    assert!(alone.closed.contains(&theirs) && !alone.closed.contains(&ours));
    assert_eq!(alone.take_sent(ours), first_bytes(&HyparFrame::Join(id(ME))));
    // If the peer has the larger address, its dial is kept instead. The request on the closed connection is
    // not repeated.
    let larger = "192.168.0.1:5000";
    let mut alone = Alone::with_contact(Some(larger));
    let ours = alone.dialled(larger);
    let theirs = alone.accept(&first_bytes(&HyparFrame::Neighbour { asker: id(larger), high: true }));
    assert_eq!(alone.take_sent(theirs), b"\0\0\0\x01\x01");
    alone.server.connected(ours, alone.now);
    alone.carry_out();
    assert!(alone.closed.contains(&ours) && !alone.closed.contains(&theirs));
    assert!(alone.ask("peers").ends_with(&format!("peers {larger}\n")));
}

/// A server that has joined `ERLANG` and has sent a neighbour request to `other`, with the connections to
/// both.
fn with_pending_request(other: &str) -> (Alone, ConnId, ConnId) {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let contact = alone.connected(ERLANG);
    alone.take_sent(contact);
    alone.receive(contact, &frame(&HyparFrame::Shuffle { origin: id(other), ttl: 0, ids: vec![id(other)] }));
    let question = first_bytes(&HyparFrame::Neighbour { asker: id(ME), high: false });
    let conns = [alone.connected(other), alone.connected(other)];
    let asked = conns.into_iter().find(|conn| alone.sent.get(conn) == Some(&question));
    (alone, contact, asked.expect("it is asked"))
}

/// If an Erlang node received our acceptance before reading our own request, it would add us as a neighbour
/// twice, and crash when it lost one of the two links.
#[test]
fn a_server_with_a_pending_request_refuses_the_request_of_the_same_peer() {
    for other in [OTHER, "200.0.0.1:5000"] {
        for high in [false, true] {
            let (mut alone, _, ours) = with_pending_request(other);
            let theirs = alone.accept(&first_bytes(&HyparFrame::Neighbour { asker: id(other), high }));
            assert_eq!(alone.take_sent(theirs), b"\0\0\0\x01\0", "no");
            assert!(alone.closed.contains(&theirs) && !alone.closed.contains(&ours));
            assert!(alone.ask("peers").ends_with(&format!("peers {ERLANG}\n")));
            alone.receive(ours, b"\0\0\0\x01\x01");
            let peers = alone.ask("peers");
            assert!(peers.contains(&format!("link_up {other}\n")), "{peers}");
        }
    }
}

#[test]
fn keep_alives_are_sent_on_a_busy_link_too() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let conn = alone.connected(ERLANG);
    for _ in 0..30 {
        alone.ask(&format!("send {ERLANG} aGk="));
        alone.wait_ms(100);
    }
    let keep_alive = frame(&HyparFrame::KeepAlive);
    let sent = alone.take_sent(conn);
    assert!(sent.windows(keep_alive.len()).any(|bytes| bytes == keep_alive), "{sent:?}");
}

#[test]
fn a_frozen_neighbour_is_dropped_on_a_busy_link() {
    let mut world = grid(3, 3);
    await_connected(&mut world);
    world.run_ms(2_000);
    assert_eq!(neighbours(&mut world, 0), BTreeSet::from([1, 2]));
    let masters = [world.connect(0, PortKind::Masters), world.connect(1, PortKind::Masters)];
    let talk = |world: &mut World, id: usize| {
        world.send(masters[id], format!("send 127.0.0.1:300{} aGk=\n", 1 - id).as_bytes());
    };
    for _ in 0..50 {
        talk(&mut world, 0);
        talk(&mut world, 1);
        world.run_ms(100);
    }
    world.pause(1);
    for _ in 0..50 {
        talk(&mut world, 0);
        world.run_ms(100);
    }
    assert_eq!(neighbours(&mut world, 0), BTreeSet::from([2]));
}

#[test]
fn a_neighbour_that_reads_nothing_is_dropped_even_if_it_never_sent_keep_alives() {
    let mut alone = Alone::with_contact(Some(ERLANG));
    let conn = alone.connected(ERLANG);
    alone.take_sent(conn);
    alone.server.received(alone.master, format!("send {ERLANG} aGk=\n").as_bytes(), alone.now);
    // The send queue is never read.
    for _ in 0..120 {
        alone.now = alone.now + Duration::from_millis(100);
        alone.server.timeout(alone.now);
    }
    assert!(alone.ask("peers").contains(&format!("link_down {ERLANG} broken\n")));
}

#[test]
fn an_invalid_or_unexpected_frame_closes_the_connection() {
    let mut alone = Alone::with_contact(None);
    let message = frame(&HyparFrame::Message(b"x"));
    let join = first_bytes(&HyparFrame::Join(id(OTHER)));
    for rubbish in [
        b"ping 127.0.0.1:3001\n".to_vec(),
        b"hypar\xff\xff\xff\xff".to_vec(),
        b"hypar\0\0\0\0".to_vec(),
        [&b"hypar"[..], &message].concat(),
        first_bytes(&HyparFrame::Join(id("10.0.0.1:0"))),
        first_bytes(&HyparFrame::Join(id(ME))),
        [&join[..], &join[5..]].concat(),
        [&join[..], b"\0\0\0\x01\0"].concat(),
    ] {
        let conn = alone.accept(&rubbish);
        assert!(alone.closed.contains(&conn), "{rubbish:?}");
    }
    let conn = alone.accept(b"hyp");
    alone.wait_ms(3_000);
    assert!(alone.closed.contains(&conn), "an incomplete greeting times out");
    let output = alone.ask("alive");
    assert!(output.ends_with("alive 0\n"), "{output}");
    // The server still works after a peer has claimed the server's own address.
    alone.ask(&format!("join {ERLANG}"));
    alone.refuse_all_but(ERLANG);
    let link = alone.connected(ERLANG);
    assert_eq!(alone.take_sent(link), first_bytes(&HyparFrame::Join(id(ME))));
}

/// Parses the bytes that the server sends on one connection, as its peer would.
enum PeerReader {
    /// A link, whose frames are parsed.
    Link(HyparCutter),
    /// A connection on which the server must send nothing: the peer has sent a one-shot message or invalid
    /// data.
    Silent,
}

impl PeerReader {
    /// The reader of a peer that has opened a connection with this frame.
    fn of_opener(first: &HyparFrame<'_>) -> Self {
        let mut cutter = HyparCutter::dialled(FRAME_BYTES_MAX);
        match first {
            HyparFrame::Join(_) | HyparFrame::JoinReply(_) => {}
            HyparFrame::Neighbour { .. } => cutter.expect_answer(),
            _ => return Self::Silent,
        }
        Self::Link(cutter)
    }

    fn read(&mut self, mut bytes: &[u8]) {
        match self {
            Self::Silent => assert!(bytes.is_empty(), "{bytes:?} to a peer that does not read it"),
            Self::Link(cutter) => while cutter.cut(&mut bytes).expect("a valid frame").is_some() {},
        }
    }
}

const FRAME_BYTES_MAX: usize = 10_000;

fn some_id(rng: &mut Rng) -> std::net::SocketAddrV4 {
    // Some addresses are smaller than this server's, some are larger, and one is its own.
    id(["10.0.0.1:5000", "10.0.0.2:5000", "10.0.0.3:5000", "200.0.0.1:5000", "200.0.0.2:5000", ME]
        [rng.index(6)])
}

fn some_opening(rng: &mut Rng) -> HyparFrame<'static> {
    match rng.index(5) {
        0 => HyparFrame::Join(some_id(rng)),
        1 => HyparFrame::JoinReply(some_id(rng)),
        2 => HyparFrame::ShuffleReply { ids: vec![some_id(rng)] },
        3 => HyparFrame::Disconnect,
        _ => HyparFrame::Neighbour { asker: some_id(rng), high: rng.index(2) == 0 },
    }
}

fn some_frame(rng: &mut Rng) -> HyparFrame<'static> {
    let ttl = u8::try_from(rng.index(256)).expect("small");
    match rng.index(9) {
        0 => HyparFrame::Message(b"hello"),
        1 | 2 => HyparFrame::ForwardJoin { joiner: some_id(rng), ttl: ttl % 8 },
        3 | 4 => HyparFrame::Shuffle { origin: some_id(rng), ttl, ids: vec![some_id(rng), some_id(rng)] },
        5 => HyparFrame::Disconnect,
        6 => HyparFrame::KeepAlive,
        7 => HyparFrame::Answer { accept: rng.index(2) == 0 },
        _ => some_opening(rng),
    }
}

#[test]
fn peers_get_only_valid_frames_whatever_they_send() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut alone = Alone::with_contact(Some("10.0.0.1:5000"));
        let mut readers: BTreeMap<ConnId, PeerReader> = BTreeMap::new();
        for _ in 0..100 {
            let conns: Vec<ConnId> = readers.keys().copied().collect();
            match rng.index(6) {
                0 => {
                    let first = some_opening(&mut rng);
                    let conn = alone.accept(&first_bytes(&first));
                    readers.insert(conn, PeerReader::of_opener(&first));
                }
                1 if !alone.dials.is_empty() => {
                    let (conn, _) = alone.dials.remove(rng.index(alone.dials.len()));
                    if rng.index(4) == 0 {
                        alone.server.failed(conn, "refused", alone.now);
                    } else {
                        readers.insert(conn, PeerReader::Link(HyparCutter::accepted(FRAME_BYTES_MAX)));
                        alone.server.connected(conn, alone.now);
                    }
                }
                2 if !conns.is_empty() => {
                    let conn = conns[rng.index(conns.len())];
                    readers.remove(&conn);
                    alone.server.ended(conn, alone.now);
                }
                3 => alone.wait_ms(1 + rng.number() % 1_000),
                _ if !conns.is_empty() => {
                    alone.receive(conns[rng.index(conns.len())], &frame(&some_frame(&mut rng)));
                }
                _ => {}
            }
            alone.carry_out();
            for (conn, reader) in &mut readers {
                reader.read(&alone.sent.remove(conn).unwrap_or_default());
            }
            for conn in std::mem::take(&mut alone.closed) {
                readers.remove(&conn);
                alone.dials.retain(|(dialled, _)| *dialled != conn);
                alone.server.ended(conn, alone.now);
            }
            alone.carry_out();
            let output = alone.ask("peers");
            let peers = output.lines().find_map(|line| line.strip_prefix("peers ")).expect("an answer");
            assert!(peers.split(',').count() <= 5 && !peers.contains(ME), "seed {seed}: {peers}");
        }
    }
}

/// A grid of servers that have joined through the first one.
fn grid(n: u16, seed: u64) -> World {
    let mut world = World::of_machines(n, seed);
    let mut maker = overlay_lab(n, |_, setup| {
        tune(setup);
        setup.contacts.truncate(1);
    });
    for id in 0..n {
        let server = maker(id, 1, world.now());
        world.host(id, server);
        world.run_ms(100);
    }
    world
}

fn neighbours(world: &mut World, id: u16) -> BTreeSet<u16> {
    let answer = world.ask(id, "peers");
    let ports = answer.split(':').skip(1).map(|rest| rest.split(',').next().unwrap_or_default());
    ports.map(|port| port.parse::<u16>().expect("a port") - 3000).collect()
}

/// Whether all links are mutual and the overlay is connected.
fn is_connected(world: &mut World) -> bool {
    let running = world.running();
    let views: BTreeMap<u16, BTreeSet<u16>> =
        running.iter().map(|id| (*id, neighbours(world, *id))).collect();
    let mutual = views
        .iter()
        .all(|(id, view)| view.iter().all(|other| views.get(other).is_some_and(|v| v.contains(id))));
    let mut seen = BTreeSet::new();
    let mut next = vec![running[0]];
    while let Some(id) = next.pop() {
        if seen.insert(id) {
            next.extend(views.get(&id).into_iter().flatten());
        }
    }
    mutual && seen.len() == running.len()
}

fn await_connected(world: &mut World) {
    let found = (0..300).any(|_| {
        world.run_ms(100);
        is_connected(world)
    });
    assert!(found, "the overlay is still partitioned, or has one-sided links");
}

#[test]
fn servers_form_one_overlay_and_repair_it_when_half_of_them_die() {
    for seed in 0..10 {
        let mut world = grid(16, seed);
        await_connected(&mut world);
        for id in 0..16 {
            assert!((1..=5).contains(&neighbours(&mut world, id).len()));
        }
        for id in (0..16).filter(|id| id % 2 == 0) {
            world.kill(id);
        }
        await_connected(&mut world);
    }
}

#[test]
fn direct_messages_are_delivered_and_broadcasts_are_not() {
    let mut world = grid(3, 1);
    await_connected(&mut world);
    let watcher = world.connect(1, PortKind::Masters);
    world.send(watcher, b"watch\n");
    world.run_ms(10);
    world.take(watcher);
    let master = world.connect(0, PortKind::Masters);
    world.send(master, b"broadcast to all\nsend 127.0.0.1:3001 dG8gb25l\n");
    world.run_ms(500);
    assert_eq!(world.log(0), ["to all"]);
    assert_eq!(world.log(1), [""; 0]);
    assert_eq!(world.take(watcher), b"message 127.0.0.1:3000 dG8gb25l\n");
}
