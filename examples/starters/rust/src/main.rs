//! One server of the chat room: `process <id> <n> <port>`.
//!
//! Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
//! ASSIGNMENT.md. See net.rs for connections and timers. Handlers run one at a time and must not block.

// Remove this line when the TODOs are done.
#![allow(dead_code, unused_variables)]

mod connection;
mod net;

use std::collections::BTreeSet;
use std::{env, io, process};

use net::{number, ConnectionId, Event, Net};

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    if args.len() != 4 {
        eprintln!("usage: process <id> <n> <port>");
        process::exit(2);
    }
    Server::new(number(&args[1]), number(&args[2]), number(&args[3]))?.run()
}

enum Timer {
    Heartbeat,
}

struct Server {
    id: u16,
    n: u16,
    log: Vec<String>,
    alive: BTreeSet<u16>,
    net: Net<Timer>,
}

impl Server {
    fn new(id: u16, n: u16, port: u16) -> io::Result<Self> {
        let net = Net::new(port)?;
        // TODO (promise 1): Accept the other servers on port 3000 + id with `net.listen`, and connect to
        // those with smaller ids with `net.dial`. Start a timer for heartbeats with `net.after`.
        Ok(Server { id, n, log: Vec::new(), alive: BTreeSet::from([id]), net })
    }

    fn run(mut self) -> ! {
        loop {
            match self.net.next_event() {
                Event::Command(line) => self.on_command(&line),
                Event::Opened(connection) => self.on_open(connection),
                Event::Line(connection, line) => self.on_line(connection, &line),
                Event::Closed(connection) => self.on_close(connection),
                Event::Timer(Timer::Heartbeat) => self.on_heartbeat(),
            }
        }
    }

    fn on_command(&mut self, line: &str) {
        let (name, message) = line.split_once(' ').unwrap_or((line, ""));
        match name {
            "get" => self.net.answer(&format!("messages {}", self.log.join(","))),
            "alive" => {
                let ids: Vec<String> = self.alive.iter().map(u16::to_string).collect();
                self.net.answer(&format!("alive {}", ids.join(",")));
            }
            "broadcast" => {
                self.log.push(message.to_owned());
                // TODO (promises 3 and 8): Send `msg <own id> <message>` to the other servers.
            }
            "crash" => self.net.crash(),
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
    }

    fn on_open(&mut self, connection: ConnectionId) {
        // TODO (promise 1): Introduce this server with `ping <own id>`.
    }

    fn on_line(&mut self, connection: ConnectionId, line: &str) {
        // TODO (promises 1, 3 and 5): Handle `ping <sender>` and `msg <sender> <contents>`. The first
        // line tells you which server is at the other end.
    }

    fn on_close(&mut self, connection: ConnectionId) {
        // TODO (promises 2 and 5): The server at the other end has crashed. It may already be back, on a
        // newer connection.
    }

    fn on_heartbeat(&mut self) {
        // TODO (promise 2): Ping the other servers, and give up on those that have been silent for too
        // long.
    }
}
