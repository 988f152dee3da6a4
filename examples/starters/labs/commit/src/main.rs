//! One server of the three-phase commit lab: `process <id> <n> <port>`.
//!
//! Your work goes where the TODOs are. Their numbers refer to "What your servers promise" in
//! ASSIGNMENT.md. peers.rs explains how to send messages and what it guarantees. Handlers run one at a
//! time and must not block.

// Remove this line when the TODOs are done.
#![allow(dead_code, unused_variables)]

mod connection;
mod journal;
mod net;
mod peers;

use std::collections::HashMap;
use std::{env, io, process};

use journal::Journal;
use net::number;
use peers::{Event, Id, Node};

const CRASH_POINTS: &[&str] = &[
    "crashBeforeVote",
    "crashAfterVote",
    "crashAfterAck",
    "crashVoteREQ",
    "crashPartialPreCommit",
    "crashPartialCommit",
];

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    if args.len() != 4 {
        eprintln!("usage: process <id> <n> <port>");
        process::exit(2);
    }
    Server::new(number(&args[1]), number(&args[2]), number(&args[3]))?.run()
}

/// Add a variant for each kind of timer that you start with `node.after`.
enum Timer {}

struct Server {
    id: Id,
    n: Id,
    playlist: HashMap<String, String>,
    /// The name of the master's command.
    crash_point: Option<String>,
    crash_recipients: Vec<Id>,
    journal: Journal,
    node: Node<Timer>,
}

impl Server {
    fn new(id: Id, n: Id, port: u16) -> io::Result<Self> {
        Ok(Server {
            id,
            n,
            playlist: HashMap::new(),
            crash_point: None,
            crash_recipients: Vec::new(),
            journal: Journal::open(id)?,
            node: Node::new(id, port)?,
        })
    }

    fn run(mut self) -> ! {
        // TODO (promises 3, 5 and 6): Rebuild the state from `self.journal.recovered`. Then find the
        // coordinator, or become it and tell the master `coordinator <id>`. No peer is up yet: wait with
        // `node.after` before you conclude that this server is alone.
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
            ["add", song, url] => self.begin_transaction(song, Some(url)),
            ["delete", song, ..] => self.begin_transaction(song, None),
            ["get", song] => {
                let url = self.playlist.get(song).map_or("NONE", String::as_str);
                self.node.answer(&format!("resp {url}"));
            }
            ["crash"] => self.node.crash(),
            [name, ref ids @ ..] if CRASH_POINTS.contains(&name) => {
                // TODO (promise 7): Call `self.node.crash()` at this step of the next transaction.
                // Messages that you have sent by then still arrive.
                self.crash_point = Some(name.to_owned());
                self.crash_recipients = ids.iter().copied().map(number).collect();
            }
            ["vote", _] => {} // The tests never send this command.
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
    }

    /// Adds the song, or deletes it if there is no URL.
    fn begin_transaction(&mut self, song: &str, url: Option<&str>) {
        // TODO (promises 1 and 2): Run the vote, pre-commit and commit phases with `self.node.up()`. Then
        // answer `ack commit` or `ack abort`.
        self.node.answer("ack abort"); // placeholder
    }

    fn on_message(&mut self, sender: Id, message: &str) {
        // TODO (promises 1, 2, 4 and 5): Handle the messages that you send with `self.node.send`. Record
        // a vote or decision with `self.journal.append` before you send it.
    }

    fn on_peer_up(&mut self, peer: Id) {
        // TODO (promises 5 and 6): The peer or this server has just started. One of them may have to
        // catch up.
    }

    fn on_peer_down(&mut self, peer: Id) {
        // TODO (promises 2, 3 and 4): In this lab, the peer has crashed. Stop waiting for it. If it was
        // the coordinator, the next server takes over and finishes the open transaction.
    }
}
