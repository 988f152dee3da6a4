//! One server of the chain replication lab: `process <id> <port>`.
//!
//! Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
//! ASSIGNMENT.md. peers.rs explains how to send messages and what it guarantees. Handlers run one at a
//! time and must not block.

// Remove this line when the TODOs are done.
#![allow(dead_code, unused_variables)]

mod connection;
mod net;
mod peers;

use std::collections::HashMap;
use std::{env, io, process};

use net::number;
use peers::{Event, Id, Node};

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    if args.len() != 3 {
        eprintln!("usage: process <id> <port>");
        process::exit(2);
    }
    Server::new(number(&args[1]), number(&args[2]))?.run()
}

/// Add a variant for each kind of timer that you start with `node.after`.
enum Timer {}

struct Server {
    id: Id,
    playlist: HashMap<String, String>,
    /// The name of the master's command.
    crash_point: Option<String>,
    node: Node<Timer>,
}

impl Server {
    fn new(id: Id, port: u16) -> io::Result<Self> {
        Ok(Server { id, playlist: HashMap::new(), crash_point: None, node: Node::new(id, port)? })
    }

    fn run(mut self) -> ! {
        // TODO (promise 5): This server is the new head. Unless it is server 0, it needs the history
        // before it handles updates.
        loop {
            match self.node.next_event() {
                Event::Command(line) => self.on_command(&line),
                Event::Message(sender, message) => self.on_message(sender, &message),
                Event::PeerUp(peer) => self.on_peer_up(peer),
                Event::PeerDown(peer) => self.on_peer_down(peer),
                Event::Timer(timer) => match timer {},
            }
        }
    }

    fn on_command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["add", song, url] => self.update(song, Some(url)),
            ["delete", song, ..] => self.update(song, None),
            ["get", song] => {
                let url = self.playlist.get(song).map_or("NONE", String::as_str);
                self.node.answer(&format!("resp {url}"));
            }
            ["snapshot"] => self.snapshot(),
            ["crash"] => self.node.crash(),
            [name @ ("crashAfterReceiving" | "crashAfterSending")] => {
                // TODO (promise 8): Call `self.node.crash()` at the next update or snapshot. Messages
                // that you have sent by then still arrive.
                self.crash_point = Some(name.to_owned());
            }
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
    }

    /// Adds the song, or deletes it if there is no URL.
    fn update(&mut self, song: &str, url: Option<&str>) {
        // TODO (promises 1 and 7): Apply the update and pass it to the successor with `self.node.send`.
        // Answer `ack commit` once the tail has it.
    }

    fn snapshot(&mut self) {
        // TODO ("What a server does"): Answer `snapshot <RECEIVED><ACKNOWLEDGED>`, and pass the command
        // down the chain.
        self.node.answer("snapshot <><>"); // placeholder
    }

    fn on_message(&mut self, sender: Id, message: &str) {
        // TODO (promises 1, 5 and 7): Handle updates and snapshots from the predecessor, and
        // acknowledgements and the history from the successor.
    }

    fn on_peer_up(&mut self, peer: Id) {
        // TODO (promise 5): The successor is the next smaller id in `self.node.up()`, and the predecessor
        // the next larger one. A new server sees the others come up one by one, in any order.
    }

    fn on_peer_down(&mut self, peer: Id) {
        // TODO (promises 2, 3 and 4): In this lab, the peer has crashed. Repair the chain.
    }
}
