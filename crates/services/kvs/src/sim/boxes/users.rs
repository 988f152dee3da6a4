//! The simulated users of the `boxes` scenario. Each user sends one command at a time to its box (a server
//! process), and picks a random protocol whenever it reconnects.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::HttpRequest;
use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_server::server::PortKind;
use ovid_sim::linear::RegisterOutput;
use ovid_testbed::sim::servers::{ServerWorld, Visitor};

use super::gate::{HTTP_PORT, LINES_PORT};
use super::{FIRST_USER, KEYS, address, client_name, ip};
use crate::sim::{Asked, Histories};

/// A violation: the property's name and a description.
pub(super) type Failure = (&'static str, String);

/// A user disconnects after waiting this long for a response. It exceeds every timeout in the boxes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The probability per step that an idle user sends a command.
const COMMAND: Probability = Probability::percent(50);
/// The probability that a user disconnects after a response.
const LEAVES: Probability = Probability::percent(10);

pub(super) struct Users {
    users: Vec<User>,
    /// Maps each connection to the index of its user.
    connections: SortedMap<Visitor, usize>,
    histories: Histories,
    answers: u64,
}

struct User {
    /// The box that serves the user.
    home: u16,
    /// The machine from which the user connects.
    machine: u16,
    connection: Option<Connection>,
    pending: Option<Pending>,
    /// The number of keys read since the faults were healed.
    keys_read: u64,
}

/// How a user talks to its box.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// A session on the box's control port. Its first line attaches it to the box's client agent.
    Session,
    /// The line-based port.
    Lines,
    /// One HTTP request for each command.
    Http,
}

struct Connection {
    visitor: Visitor,
    protocol: Protocol,
    /// An incomplete line.
    unfinished: Vec<u8>,
    attached: bool,
}

/// A command that is waiting for its response.
struct Pending {
    command: String,
    asked: Asked,
    since: Time,
}

impl Users {
    /// Creates one user per client, each on its own machine.
    pub(super) fn new(world: &mut ServerWorld, stores: u16, clients: u16) -> Self {
        let user = |number| User {
            home: stores + number,
            machine: world.add_machine(ip(FIRST_USER, number)),
            connection: None,
            pending: None,
            keys_read: 0,
        };
        let users = (0..clients).map(user).collect();
        Self { users, connections: SortedMap::new(), histories: Histories::default(), answers: 0 }
    }

    /// The number of responses so far.
    pub(super) fn answers(&self) -> u64 {
        self.answers
    }

    /// Checks the histories that have grown enough since their last check, or all histories if `at_once` is
    /// set.
    pub(super) fn check(&mut self, at_once: bool) -> Result<(), Failure> {
        self.histories.check(at_once).map_err(|what| ("linearizable", what))
    }

    /// Describes any history that was too complex to check.
    pub(super) fn undecided(&self) -> Option<String> {
        self.histories.undecided()
    }

    /// Lets some users send a command.
    pub(super) fn act(&mut self, world: &mut ServerWorld, step: u64, rng: &mut Rng) {
        for number in 0..self.users.len() {
            let mut rng = rng.fork();
            if !rng.chance(COMMAND) {
                continue;
            }
            let key = rng.below(KEYS);
            let command = match rng.below(20) {
                0..9 => format!("put k{key} v{step}-{number}"),
                9..17 => format!("get k{key}"),
                _ => format!("delete k{key}"),
            };
            self.command(world, number, command, &mut rng);
        }
    }

    /// Makes every user read its next key. Called after all faults have ended. Describes a user that still
    /// has keys to read, or returns `None` if all users are done.
    pub(super) fn read_all(&mut self, world: &mut ServerWorld, rng: &mut Rng) -> Option<String> {
        let mut unserved = None;
        for number in 0..self.users.len() {
            let User { home, keys_read: key, .. } = self.users[number];
            if key < KEYS && world.runs(home) {
                unserved.get_or_insert_with(|| format!("the user of box {home} cannot read k{key}"));
                self.command(world, number, format!("get k{key}"), rng);
            }
        }
        unserved
    }

    /// Sends a command, unless the user already has one pending.
    fn command(&mut self, world: &mut ServerWorld, number: usize, command: String, rng: &mut Rng) {
        if let Some(pending) = &self.users[number].pending {
            if world.now().since(pending.since) > RESPONSE_TIMEOUT {
                self.hang_up(world, number);
            }
            return;
        }
        let leaves = self.users[number].connection.is_some() && rng.chance(LEAVES);
        if leaves {
            self.hang_up(world, number);
        }
        let User { home, machine, ref mut connection, ref mut pending, .. } = self.users[number];
        if connection.is_none() {
            let protocol =
                *rng.pick(&[Protocol::Session, Protocol::Lines, Protocol::Http]).expect("there are some");
            let Some(visitor) = connect(world, protocol, (home, machine), &command) else { return };
            self.connections.insert(visitor, number);
            *connection = Some(Connection {
                visitor,
                protocol,
                unfinished: Vec::new(),
                attached: protocol != Protocol::Session,
            });
        }
        if let Some(Connection { visitor, protocol: Protocol::Session | Protocol::Lines, .. }) = connection {
            world.send(*visitor, format!("{command}\n").as_bytes());
        }
        let asked = self.histories.ask(&command).expect("a command of the store");
        *pending = Some(Pending { command, asked, since: world.now() });
    }

    /// Closes a user's connection. The outcome of a pending command stays unknown.
    fn hang_up(&mut self, world: &mut ServerWorld, number: usize) {
        let user = &mut self.users[number];
        user.pending = None;
        if let Some(Connection { visitor, .. }) = user.connection.take() {
            self.connections.remove(&visitor);
            world.hang_up(visitor);
        }
    }

    /// Processes the responses that have arrived.
    pub(super) fn read(&mut self, world: &mut ServerWorld) -> Result<(), Failure> {
        for visitor in world.take_visited() {
            let Some(&number) = self.connections.get(&visitor) else { continue };
            let Some(connection) = &mut self.users[number].connection else { continue };
            let lines = connection.read(world);
            let is_over =
                world.is_closed(visitor) || (connection.protocol == Protocol::Http && !lines.is_empty());
            for line in lines {
                self.answered(number, &line)?;
            }
            if is_over {
                self.hang_up(world, number);
            }
        }
        Ok(())
    }

    fn answered(&mut self, number: usize, line: &str) -> Result<(), Failure> {
        let user = &mut self.users[number];
        let Some(Pending { command, asked, .. }) = user.pending.take() else {
            return Err((
                "answered",
                format!("the user of box {} received {line:?} without having sent a command", user.home),
            ));
        };
        self.answers += 1;
        if command == format!("get k{}", user.keys_read) && RegisterOutput::of_answer(line).is_some() {
            user.keys_read += 1;
        }
        self.histories.answer(&asked, line);
        self.check(false)
    }

    /// Resets the read counters, so that only reads from [`Users::read_all`] count.
    pub(super) fn begin_reading_all(&mut self) {
        for user in &mut self.users {
            user.keys_read = 0;
        }
    }
}

/// Connects a user to its box. For HTTP, this also sends `command`. Returns `None` if a control session
/// cannot be opened because the box is down.
fn connect(
    world: &mut ServerWorld,
    protocol: Protocol,
    (home, machine): (u16, u16),
    command: &str,
) -> Option<Visitor> {
    let port = |number| SocketAddr::new(address(home).ip(), number);
    Some(match protocol {
        Protocol::Session if !world.runs(home) => return None,
        Protocol::Session => {
            let visitor = world.connect(home, PortKind::Masters);
            world.send(visitor, format!("attach {}\n", client_name(home)).as_bytes());
            visitor
        }
        Protocol::Lines => world.dial(machine, port(LINES_PORT)),
        Protocol::Http => {
            let request = HttpRequest::new("POST", "/").with_body(command.to_owned());
            world.request(machine, port(HTTP_PORT), &request)
        }
    })
}

impl Connection {
    /// Returns the complete responses received so far.
    fn read(&mut self, world: &mut ServerWorld) -> Vec<String> {
        if self.protocol == Protocol::Http {
            let response = world.response(self.visitor).filter(|response| !response.open);
            // An HTTP error status comes from the box, not from the store, so it does not reveal the
            // command's outcome.
            let text = |status, body| if status == 200 { body } else { format!("unknown status {status}") };
            return response
                .map(|response| text(response.status, String::from_utf8_lossy(&response.body).into_owned()))
                .into_iter()
                .collect();
        }
        self.unfinished.extend(world.take(self.visitor));
        let whole = self.unfinished.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines = String::from_utf8_lossy(&self.unfinished[..whole]).into_owned();
        self.unfinished.drain(..whole);
        let mut lines: Vec<String> = lines.lines().map(str::to_owned).collect();
        if !self.attached && !lines.is_empty() {
            self.attached = true;
            lines.remove(0);
        }
        lines
    }
}
