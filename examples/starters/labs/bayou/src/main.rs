//! One server of the Bayou lab: `server <id> <port>`. The client is in client.rs.
//!
//! Your work goes where the TODOs are. Their numbers refer to "What your programs promise" in
//! ASSIGNMENT.md. peers.rs explains how to send messages and what it guarantees. Handlers run one at a
//! time and must not block.

// Remove this line when the TODOs are done.
#![allow(dead_code, unused_variables)]

mod client;
mod connection;
mod net;
mod peers;

use std::time::Duration;
use std::{env, io, process};

use client::Client;
use net::number;
use peers::{Event, Id, Node};

const TICK: Duration = Duration::from_millis(200);

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    if args.len() != 4 {
        eprintln!("usage: server <id> <port>, or client <id> <port>");
        process::exit(2);
    }
    let (id, port) = (number(&args[2]), number(&args[3]));
    if args[1] == "client" {
        Client::new(id, port)?.run()
    } else {
        Server::new(id, port)?.run()
    }
}

/// Add a variant for each kind of timer that you start with `node.after`.
enum Timer {
    Tick,
}

struct Server {
    id: Id,
    node: Node<Timer>,
}

impl Server {
    fn new(id: Id, port: u16) -> io::Result<Self> {
        Ok(Server { id, node: Node::new(id, port)? })
    }

    fn run(mut self) -> ! {
        self.node.after(TICK, Timer::Tick);
        loop {
            match self.node.next_event() {
                Event::Command(line) => self.on_command(&line),
                Event::Message(sender, message) => self.on_message(sender, &message),
                Event::PeerUp(peer) => self.on_peer_up(peer),
                Event::PeerDown(peer) => self.on_peer_down(peer),
                Event::Timer(Timer::Tick) => {
                    self.on_tick();
                    self.node.after(TICK, Timer::Tick);
                }
            }
        }
    }

    fn on_command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["createConn", ref ids @ ..] => ids.iter().for_each(|id| self.connect(number(id))),
            ["breakConn", ref ids @ ..] => ids.iter().for_each(|id| self.disconnect(number(id))),
            // TODO (promise 2): List the entries, committed ones first, separated by commas.
            ["printLog"] => self.node.answer("log "),
            ["retire"] => self.retire(),
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
    }

    fn connect(&mut self, server: Id) {
        // TODO (promises 1 and 6): Exchange writes with this server from now on. Tell it so, because only
        // one of the two gets the command. A server that joins needs a CREATE entry.
    }

    fn disconnect(&mut self, server: Id) {
        // TODO (promise 6): Stop exchanging writes with this server, in both directions.
    }

    fn retire(&mut self) {
        // TODO (promise 4): Log a RETIRE entry and hand over all writes, and the role of primary if this
        // server has it. Then exit with `self.node.crash()`.
    }

    fn on_message(&mut self, sender: Id, message: &str) {
        // TODO (promises 1, 2 and 3): Handle requests from clients and anti-entropy from servers. Reply
        // with `self.node.send`.
    }

    fn on_peer_up(&mut self, peer: Id) {
        // This is only a TCP connection, to a server or a client. Writes may cross it only after
        // `createConn`.
    }

    fn on_peer_down(&mut self, peer: Id) {
        // This does not end a `createConn`. The TCP connection comes back by itself, but messages may be
        // lost.
    }

    fn on_tick(&mut self) {
        // TODO (promises 1 and 5): Run anti-entropy with each connected server.
    }
}
