//! Tests IRC clients whose servers crash. Each client reconnects to another server and continues.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkRequest, Peer, Stream};
use ovid_sim::tiers;
use ovid_sim::{OutsideEvent, Plan, Scenario, Service, World};

use super::super::{Chat, IRC_PORT, MessengerScenario, SERVERS, Setting, address};

const STEP: Duration = Duration::from_millis(20);

/// An IRC client that sends numbered messages to the test's other client. It sends each message as soon as
/// the server has echoed the previous one.
struct Client {
    name: &'static str,
    other: &'static str,
    server: usize,
    conn: Option<Conn>,
    dial_at: Option<Time>,
    /// Whether the user still has to register.
    is_new: bool,
    /// Whether the client is logged in.
    is_in: bool,
    written: u64,
    /// The messages that the server has accepted.
    accepted: SortedSet<u64>,
    /// The messages that have arrived, by their ids.
    received: SortedMap<String, u64>,
    /// The number of the last message received on the current connection.
    last: u64,
}

impl Client {
    fn new(name: &'static str, other: &'static str) -> Self {
        Self {
            name,
            other,
            server: 0,
            conn: None,
            dial_at: Some(Time::ZERO),
            is_new: true,
            is_in: false,
            written: 0,
            accepted: SortedSet::new(),
            received: SortedMap::new(),
            last: 0,
        }
    }

    /// Handles a line from the server, and returns the line to send in response, if any.
    fn line(&mut self, line: &str) -> Option<String> {
        if let Some((_, token)) = line.split_once("PING :") {
            return Some(format!("PONG :{token}"));
        }
        if line.contains("the name is taken") {
            self.is_new = false;
        }
        if line.contains(" 376 ") {
            (self.is_in, self.is_new, self.last) = (true, false, 0);
            return Some(self.write());
        }
        // The other user is not registered yet, or the servers have no quorum at the moment.
        if line.contains(" 401 ") || line.contains(" 404 ") {
            return Some(self.write());
        }
        let (head, text) = line.rsplit_once(" :")?;
        let number: u64 = text.parse().ok().filter(|_| head.contains(" PRIVMSG "))?;
        if head.contains(&format!(":{}!", self.name)) {
            // This may be the echo of a message from an earlier connection, in which case the next one is
            // already in flight.
            self.accepted.insert(number);
            return (number == self.written).then(|| self.write());
        }
        assert!(number > self.last, "{} got {number} after {}", self.name, self.last);
        self.last = number;
        let id = head.split([';', ' ', '@']).find_map(|tag| tag.strip_prefix("msgid=")).expect("an id");
        self.received.insert(id.to_owned(), number);
        None
    }

    fn write(&mut self) -> String {
        self.written += 1;
        format!("PRIVMSG {} :{}", self.other, self.written)
    }
}

struct Run {
    chat: Chat,
    world: World<super::super::Node>,
    clients: [Client; 2],
    rng: Rng,
}

impl Run {
    fn new(seed: u64) -> Self {
        let plan = Plan { seed, ..MessengerScenario.default_plan() };
        let setting =
            Setting { clusters: 1, lost: None, quirks: false, gateways: true, ..Setting::of(&plan) };
        let mut chat = Chat::new(&plan, setting, |messenger| messenger);
        chat.users.clear();
        let mut world = World::new(chat.settings(&plan));
        chat.build(&mut world, &plan);
        Self {
            chat,
            world,
            clients: [Client::new("ann", "bob"), Client::new("bob", "ann")],
            rng: Rng::new(seed),
        }
    }

    fn step(&mut self) {
        let now = self.world.now() + STEP;
        self.world.run_until(now);
        for event in self.world.take_happened().outside {
            self.event(now, event);
        }
        for number in 0..2 {
            let client = &mut self.clients[number];
            if client.dial_at.is_some_and(|at| at <= now) {
                client.dial_at = None;
                client.server = (client.server + 1) % SERVERS as usize;
                let server = Peer(u32::try_from(client.server).expect("the count is small"));
                let to = SocketAddr::new(address(server).ip(), IRC_PORT);
                self.world.outside(NetworkRequest::Connect {
                    token: number as u64,
                    to,
                    stream: Stream::of_lines(8192),
                });
            }
        }
    }

    fn event(&mut self, now: Time, event: OutsideEvent) {
        let again = Some(now + Duration::from_millis(self.rng.between(100..=900)));
        match event {
            OutsideEvent::Opened { conn, by: ovid_agent::Opening::Dialled(token), .. } => {
                let client = &mut self.clients[usize::try_from(token).expect("one of two")];
                client.conn = Some(conn);
                let register = if client.is_new { "register:" } else { "" };
                let name = client.name;
                let caps = "CAP REQ :message-tags echo-message";
                self.send(
                    conn,
                    &format!("{caps}\nPASS {register}sesame\nNICK {name}\nUSER {name} 0 * :x\nCAP END"),
                );
            }
            OutsideEvent::Unreachable { token, .. } => {
                self.clients[usize::try_from(token).expect("one of two")].dial_at = again;
            }
            OutsideEvent::Received { conn, bytes } => {
                let line = std::str::from_utf8(&bytes).expect("text");
                let client = self.clients.iter_mut().find(|client| client.conn == Some(conn));
                if let Some(answer) = client.and_then(|client| client.line(line)) {
                    self.send(conn, &answer);
                }
            }
            OutsideEvent::Closed { conn, .. } => {
                for client in self.clients.iter_mut().filter(|client| client.conn == Some(conn)) {
                    (client.conn, client.is_in, client.dial_at) = (None, false, again);
                }
            }
            _ => {}
        }
    }

    fn send(&mut self, conn: Conn, lines: &str) {
        let bytes = format!("{lines}\n").into_bytes().into();
        self.world.outside(NetworkRequest::Frames { conn, bytes });
    }
}

/// Runs one simulation. Returns the number of server crashes and the number of accepted messages.
fn run(seed: u64) -> (u64, usize) {
    let mut run = Run::new(seed);
    let mut down: Option<(Peer, Time)> = None;
    let mut crashes = 0;
    for step in 0..2500 {
        run.step();
        let now = run.world.now();
        match down {
            Some((peer, until)) if until <= now => {
                let seed = run.world.seed_for(peer);
                let agent = run.chat.make(peer, seed);
                run.world.restart(peer, agent);
                down = None;
            }
            None if step < 1800 && run.rng.below(100) == 0 => {
                let peer =
                    Peer(u32::try_from(run.rng.below(u64::from(SERVERS))).expect("the count is small"));
                run.world.crash(peer);
                crashes += 1;
                down = Some((peer, now + Duration::from_millis(run.rng.between(200..=3000))));
            }
            _ => {}
        }
    }
    // Everything accepted by now must arrive eventually.
    let accepted = [0, 1].map(|number: usize| run.clients[number].accepted.clone());
    for _ in 0..500 {
        run.step();
    }
    for (number, accepted) in accepted.iter().enumerate() {
        let received: Vec<u64> = run.clients[1 - number].received.values().copied().collect();
        let distinct: SortedSet<u64> = received.iter().copied().collect();
        assert_eq!(distinct.len(), received.len(), "seed {seed}: a message has two ids");
        let missing: Vec<&u64> = accepted.difference(&distinct).collect();
        assert!(missing.is_empty(), "seed {seed}: {missing:?} of {} have not arrived", accepted.len());
    }
    (crashes, accepted.iter().map(SortedSet::len).sum())
}

#[test]
fn irc_messages_arrive_in_order_while_servers_crash() {
    let (mut crashes, mut messages) = (0, 0);
    for seed in tiers::sample(1..=12) {
        let (more_crashes, more_messages) = run(seed);
        crashes += more_crashes;
        messages += more_messages;
    }
    assert!(
        crashes > tiers::size(0, 50) && messages > tiers::size(0, 1000),
        "{crashes} crashes, {messages} messages"
    );
}
