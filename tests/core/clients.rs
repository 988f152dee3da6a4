//! Tests clients of agents' ports over simulated streams and datagrams: connections and HTTP, with and
//! without faults.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid::agent::{Carries, HttpRequest, HttpResponse, Registry};
use ovid::config::{self, Format};
use ovid::rng::Probability;
use ovid::sim::Delay;
use ovid::sim::servers::{Datagrams, ServerWorld, Streams, Visitor, box_addresses, boxes};

use crate::core::boxes::{attach, lines};
use crate::core::outside::doorkeeper::{Doorkeeper, frame};

/// Boxes with one `Doorkeeper` agent each, at addresses starting from 10.0.0.1. They listen on port 80 of all
/// interfaces.
fn keepers(count: u16, streams: Streams, seed: u64) -> ServerWorld {
    let keeper = |number: u16| {
        let ip = format!("10.0.0.{}", number + 1);
        format!(
            r#""k{number}": {{"type": "doorkeeper", "box": "{ip}:4000", "attrs": {{"at": "0.0.0.0:80"}}}}"#
        )
    };
    let keepers: Vec<String> = (0..count).map(keeper).collect();
    world(&format!("{{{}}}", keepers.join(", ")), streams, seed)
}

fn world(text: &str, streams: Streams, seed: u64) -> ServerWorld {
    let registry = Registry::builtin().with::<Doorkeeper>("doorkeeper");
    let configuration = config::read(text, Format::Json, &registry).expect("valid");
    let addresses = box_addresses(&configuration);
    let count = u16::try_from(addresses.len()).expect("few");
    let mut world = ServerWorld::new(addresses, streams, seed, boxes(configuration, registry, |_, _| {}));
    (0..count).for_each(|id| world.start(id));
    world
}

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

/// The bytes that a client receives within half a second.
fn received(world: &mut ServerWorld, client: Visitor) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..100 {
        world.run_for(Duration::from_millis(5));
        bytes.extend(world.take(client));
    }
    bytes
}

fn frames(texts: &[&str]) -> Vec<u8> {
    texts.iter().flat_map(|text| frame(text)).collect()
}

#[test]
fn a_client_exchanges_frames_with_an_agent_however_small_the_buffers_are() {
    for (seed, pipe_bytes) in [(1, 256 * 1024), (2, 3)] {
        let mut world = keepers(1, Streams { pipe_bytes, ..Streams::default() }, seed);
        let session = attach(&mut world, 0, "k0");
        let machine = world.add_machine([10, 0, 0, 9].into());
        let client = world.dial(machine, address("10.0.0.1:80"));
        world.send(client, &frames(&["hello", "there"]));
        assert!(!world.is_open(client), "it takes a while");
        assert_eq!(received(&mut world, client), frames(&["welcome", "hello", "there"]));
        assert!(world.is_open(client));
        world.send(client, &frame("bye"));
        world.run_for(Duration::from_millis(100));
        assert!(world.is_closed(client));
        world.hang_up(client);
        let output = lines(&mut world, session);
        assert!(output[0].starts_with("opened accepted 1 10.0.0.9:"), "{output:?}");
        let last = ["frame hello", "frame there", "frame bye", "closed closed"];
        assert_eq!(output.iter().filter(|line| *line != "drained").skip(1).collect::<Vec<_>>(), last);
    }
}

#[test]
fn a_client_that_does_not_read_holds_up_its_agent() {
    let mut world = keepers(1, Streams { pipe_bytes: 10_000, ..Streams::default() }, 3);
    let session = attach(&mut world, 0, "k0");
    let client = world.dial(0, address("127.0.0.1:80"));
    world.send(client, &frame("flood 2000"));
    assert_eq!(lines(&mut world, session).last().map(String::as_str), Some("frame flood 2000"));
    world.send(client, &frame("more"));
    assert_eq!(lines(&mut world, session), [""; 0], "the agent is not given more commands");
    let mut bytes = 0;
    while bytes < 2000 * 1024 {
        bytes += received(&mut world, client).len();
    }
    assert_eq!(lines(&mut world, session), ["frame more", "drained"]);
}

#[test]
fn addresses_in_use_closed_ports_and_dead_boxes_refuse() {
    let text = r#"{
        "a": {"type": "doorkeeper", "box": "10.0.0.1:4000", "attrs": {"at": "127.0.0.1:80"}},
        "b": {"type": "doorkeeper", "box": "10.0.0.1:4000", "attrs": {"at": "10.0.0.1:80"}}
    }"#;
    let mut world = world(text, Streams::default(), 4);
    let session = attach(&mut world, 0, "b");
    for (at, expected) in [
        ("127.0.0.1:80", "not listening 3 the address is in use"),
        ("10.0.0.9:80", "not listening 3 10.0.0.9 is not this machine's address, which is 10.0.0.1"),
        ("10.0.0.1:0", "listening 3 10.0.0.1:49152 v1"),
    ] {
        world.send(session, format!("encrypt {at}\n").as_bytes());
        assert_eq!(lines(&mut world, session), [expected]);
    }
    let machine = world.add_machine([10, 0, 0, 9].into());
    let open =
        [(0, "127.0.0.1:80"), (0, "10.0.0.1:80"), (machine, "10.0.0.1:80"), (machine, "10.0.0.1:49152")];
    let closed = [(machine, "127.0.0.1:80"), (machine, "10.0.0.1:81"), (machine, "10.0.0.7:80")];
    let clients = open.map(|(from, to)| world.dial(from, address(to)));
    let refused = closed.map(|(from, to)| world.dial(from, address(to)));
    world.run_for(Duration::from_millis(100));
    assert!(clients.iter().all(|client| world.is_open(*client)), "also the port for TLS");
    assert!(refused.iter().all(|client| world.is_closed(*client)));
    world.send(session, b"shut\n");
    world.run_for(Duration::from_millis(100));
    let late = world.dial(machine, address("10.0.0.1:80"));
    world.run_for(Duration::from_millis(100));
    assert!(world.is_closed(late) && world.is_open(clients[1]), "open connections stay");
    world.kill(0);
    world.run_for(Duration::from_millis(100));
    assert!(clients.iter().all(|client| world.is_closed(*client)));
}

#[test]
fn agents_dial_each_other_and_notice_faults_of_the_network() {
    let mut world = keepers(2, Streams::default(), 5);
    let (one, other) = (attach(&mut world, 0, "k0"), attach(&mut world, 1, "k1"));
    world.send(one, b"dial 10.0.0.2:80\n");
    // Each agent sends a greeting, and echoes every greeting that it receives.
    world.run_for(Duration::from_millis(3));
    world.break_between(0, 1);
    let output = lines(&mut world, one);
    assert_eq!(
        (output[0].as_str(), output.last().map(String::as_str)),
        ("opened dialled 7 10.0.0.2:80", Some("closed broken"))
    );
    let output = lines(&mut world, other);
    assert!(output[0].starts_with("opened accepted 1 10.0.0.1:"), "{output:?}");
    assert_eq!(output.last().map(String::as_str), Some("closed broken"));
    world.send(one, b"dial 10.0.0.2:81\ndial 10.9.9.9:80\n");
    assert_eq!(lines(&mut world, one), ["unreachable 7 no route to host", "unreachable 7 refused"]);
    let cut = world.part(&[0], &[1]);
    world.send(one, b"dial 10.0.0.2:80\n");
    world.run_for(Duration::from_secs(6));
    assert_eq!(lines(&mut world, one), ["unreachable 7 the peer did not respond in time"]);
    world.heal(cut);
}

#[test]
fn a_partition_delays_a_client_and_a_paused_box_answers_when_it_resumes() {
    let mut world = keepers(1, Streams::default(), 6);
    let machine = world.add_machine([10, 0, 0, 9].into());
    let client = world.dial(machine, address("10.0.0.1:80"));
    assert_eq!(received(&mut world, client), frame("welcome"));
    let cut = world.part(&[machine], &[0]);
    world.send(client, &frame("hello"));
    assert!(received(&mut world, client).is_empty());
    world.heal(cut);
    world.run_for(Duration::from_secs(1));
    assert_eq!(received(&mut world, client), frame("hello"));
    world.pause(0);
    world.send(client, &frame("again"));
    let late = world.dial(machine, address("10.0.0.1:80"));
    assert!(received(&mut world, client).is_empty() && world.is_open(late), "its machine accepts");
    world.resume(0);
    assert_eq!(
        (received(&mut world, client), world.take(late)),
        (frame("again").into(), frame("welcome").into())
    );
    world.vanish(0);
    world.send(client, &frame("lost"));
    world.run_for(Duration::from_secs(5));
    assert!(!world.is_closed(client), "nobody tells it");
    world.start(0);
    world.run_for(Duration::from_secs(6));
    assert!(world.is_closed(client));
}

#[test]
fn datagrams_are_lost_duplicated_reordered_and_sent_to_groups() {
    let mut world = keepers(3, Streams::default(), 7);
    let machine = world.add_machine([10, 0, 0, 9].into());
    let socket = world.open_socket(machine, address("0.0.0.0:53"), Carries::Datagrams).expect("free");
    let to = address("10.0.0.1:80");
    let numbers = 0..50_u8;
    let exchange = |world: &mut ServerWorld| {
        numbers.clone().for_each(|number| world.send_datagram(socket, to, &[number]));
        world.run_for(Duration::from_millis(50));
        let answers = world.take_datagrams(socket);
        assert!(answers.iter().all(|(from, _)| *from == to));
        answers.iter().map(|(_, bytes)| bytes[0]).collect::<Vec<u8>>()
    };
    let mut answers = exchange(&mut world);
    assert!(!answers.is_sorted(), "they are reordered");
    answers.sort_unstable();
    assert_eq!(answers, numbers.clone().collect::<Vec<u8>>(), "and none is lost");
    let half = Probability::percent(50);
    world.set_datagrams(Datagrams { loss: half, ..Datagrams::default() });
    assert!((2..30).contains(&exchange(&mut world).len()));
    world.set_datagrams(Datagrams { duplicate: half, ..Datagrams::default() });
    assert!(exchange(&mut world).len() > 70);
    world.set_datagrams(Datagrams::default());
    let cut = world.part(&[0], &[machine]);
    assert!(exchange(&mut world).is_empty());
    world.heal(cut);

    let sessions = [0, 1, 2].map(|id| attach(&mut world, id, &format!("k{id}")));
    for session in &sessions[..2] {
        world.send(*session, b"join 239.1.1.1:5353\n");
        lines(&mut world, *session);
    }
    world.send_datagram(socket, address("239.1.1.1:5353"), b"news");
    world.run_for(Duration::from_millis(50));
    let mut answers: Vec<SocketAddr> = world.take_datagrams(socket).iter().map(|(from, _)| *from).collect();
    answers.sort_unstable();
    assert_eq!(answers, ["10.0.0.1:5353", "10.0.0.2:5353"].map(address));
    let group = Carries::Multicast { group: [239, 1, 1, 2].into(), interface: 0, ttl: 1 };
    let member = world.open_socket(machine, address("0.0.0.0:5353"), group).expect("free");
    world.send(sessions[2], b"tell 239.1.1.2:5353\n");
    world.run_for(Duration::from_millis(50));
    assert_eq!(world.take_datagrams(member), [(address("10.0.0.3:80"), "news".into())]);
}

/// A client of an HTTP port at 10.0.0.1:8080.
struct Web {
    world: ServerWorld,
    session: Visitor,
    machine: u16,
}

impl Web {
    fn new(seed: u64) -> Self {
        let mut world = keepers(1, Streams::default(), seed);
        let session = attach(&mut world, 0, "k0");
        world.send(session, b"serve 10.0.0.1:8080\n");
        assert_eq!(lines(&mut world, session), ["listening 4 10.0.0.1:8080 v1"]);
        let machine = world.add_machine([10, 0, 0, 9].into());
        Self { world, session, machine }
    }

    fn request(&mut self, path: &str, body: impl Into<Bytes>) -> Visitor {
        let request = HttpRequest::new("POST", path).with_body(body);
        let request = request.with_header("authorization", "Basic YW5uYTpzZWNyZXQ=");
        self.world.request(self.machine, address("10.0.0.1:8080"), &request)
    }

    fn after(&mut self, ms: u64, client: Visitor) -> Option<HttpResponse> {
        self.world.run_for(Duration::from_millis(ms));
        self.world.response(client)
    }

    fn output(&mut self) -> Vec<String> {
        lines(&mut self.world, self.session)
    }
}

#[test]
fn http_requests_are_checked_limited_and_answered() {
    let mut web = Web::new(8);
    let client = web.request("/notes", "milk");
    assert_eq!(web.world.response(client), None);
    assert_eq!(web.after(100, client), Some(HttpResponse::text("milk")));
    assert!(web.world.is_closed(client));
    assert_eq!(web.output(), ["POST /notes by anna"]);
    let long = web.request("/notes", vec![b'x'; 101]);
    let stranger = HttpRequest::new("GET", "/notes");
    let stranger = web.world.request(web.machine, address("10.0.0.1:8080"), &stranger);
    let status = |response: Option<HttpResponse>| response.map(|response| (response.status, response.open));
    assert_eq!(status(web.after(100, long)), Some((413, false)));
    assert_eq!(status(web.after(100, stranger)), Some((401, false)));
    assert_eq!(web.output(), [""; 0], "the agent is not notified");
}

#[test]
fn late_and_abandoned_http_requests_end() {
    let mut web = Web::new(9);
    let late = web.request("/later", "");
    assert_eq!(web.after(1900, late), None);
    assert_eq!(web.after(200, late).map(|response| response.status), Some(504));
    assert_eq!(web.output(), ["POST /later by anna", "http closed, expected true"]);
    let clients = [0, 1, 2].map(|_| web.request("/later", ""));
    assert_eq!(web.output(), ["POST /later by anna"; 2], "the port has two connections at most");
    web.world.hang_up(clients[0]);
    web.world.hang_up(clients[1]);
    let output = web.output();
    let closed = output.iter().filter(|line| line.starts_with("http closed")).count();
    assert_eq!((closed, output.len()), (2, 3), "the third request has its turn: {output:?}");
    web.world.kill(0);
    assert_eq!(web.after(100, clients[2]), None);
    assert!(web.world.is_closed(clients[2]));
}

#[test]
fn a_stream_of_events_arrives_in_parts_until_its_box_crashes() {
    let mut web = Web::new(10);
    let client = web.request("/events", "");
    let begun = web.after(3000, client).expect("no time limit ends it");
    assert!(begun.open && begun.body.is_empty() && begun.headers.len() == 2, "{begun:?}");
    web.world.send(web.session, b"event\nevent\n");
    assert_eq!(web.after(100, client).map(|response| response.body), Some("data: news\n\n".repeat(2).into()));
    web.world.kill(0);
    assert!(web.after(100, client).is_some_and(|response| response.open) && web.world.is_closed(client));
}

#[test]
fn a_crash_loses_only_writes_that_were_not_confirmed() {
    let text = r#"{"l": {"type": "ledger", "box": "10.0.0.1:4000", "attrs": {"log": "local"}}}"#;
    for (torn, seeds) in [(false, 0..5), (true, 5..15)] {
        let mut kept = Vec::new();
        for seed in seeds {
            let mut world = world(text, Streams::default(), seed);
            world.set_disks(Delay::uniform_ms(10, 10), torn);
            let session = attach(&mut world, 0, "l");
            world.send(session, b"append one\n");
            assert_eq!(lines(&mut world, session), ["ok 1"]);
            world.send(session, b"append two\nappend three\nappend four\n");
            world.run_for(Duration::from_millis(5));
            world.kill(0);
            world.start(0);
            let session = attach(&mut world, 0, "l");
            world.send(session, b"count\n");
            let count = lines(&mut world, session).concat();
            kept.push(count.split(' ').nth(1).and_then(|count| count.parse::<u8>().ok()).expect("a count"));
        }
        assert!(kept.iter().all(|count| *count >= 1));
        assert_eq!(kept.iter().any(|count| *count > 1), torn, "{kept:?}");
    }
}
