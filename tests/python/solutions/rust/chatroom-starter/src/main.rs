//! One server of the chat room, on the starter's event loop: `process <id> <n> <port>`.

#![allow(dead_code)] // The starter has more than this server needs.

mod connection;
mod net;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{env, io};

use net::{number, ConnectionId, Event, Net};

const PING_INTERVAL: Duration = Duration::from_millis(200);
const SILENCE_MAX: Duration = Duration::from_millis(900);

struct Server {
    id: u16,
    log: Vec<String>,
    /// Each with the time of its latest line.
    peers: BTreeMap<u16, (ConnectionId, Instant)>,
    net: Net<()>,
}

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    let (id, net) = (number(&args[1]), Net::new(number(&args[3]))?);
    net.listen(3000 + id)?;
    for peer in 0..id {
        net.dial(3000 + peer);
    }
    let mut server = Server { id, log: Vec::new(), peers: BTreeMap::new(), net };
    let ping = format!("ping {id}");
    server.net.after(PING_INTERVAL, ());
    loop {
        match server.net.next_event() {
            Event::Command(line) => server.on_command(&line),
            Event::Opened(connection) => server.net.send(connection, &ping),
            Event::Line(connection, line) => server.on_line(connection, &line),
            Event::Closed(connection) => server.peers.retain(|_, peer| peer.0 != connection),
            Event::Timer(()) => {
                server.send_to_all(&ping);
                server.net.after(PING_INTERVAL, ());
            }
        }
    }
}

impl Server {
    fn on_command(&mut self, line: &str) {
        match line.split_once(' ').unwrap_or((line, "")) {
            ("get", _) => self.net.answer(&format!("messages {}", self.log.join(","))),
            ("alive", _) => {
                let heard = self.peers.iter().filter(|(_, peer)| peer.1.elapsed() < SILENCE_MAX);
                let mut ids: Vec<u16> = heard.map(|(&id, _)| id).chain([self.id]).collect();
                ids.sort_unstable();
                let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
                self.net.answer(&format!("alive {}", ids.join(",")));
            }
            ("broadcast", text) => {
                self.log.push(text.to_owned());
                self.send_to_all(&format!("msg {} {text}", self.id));
            }
            ("crash", _) => self.net.crash(),
            _ => {}
        }
    }

    fn on_line(&mut self, connection: ConnectionId, line: &str) {
        let words: Vec<&str> = line.splitn(3, ' ').collect();
        self.peers.insert(number(words[1]), (connection, Instant::now()));
        if let ["msg", _, text] = words[..] {
            self.log.push(text.to_owned());
        }
    }

    fn send_to_all(&mut self, line: &str) {
        for &(connection, _) in self.peers.values() {
            self.net.send(connection, line);
        }
    }
}
