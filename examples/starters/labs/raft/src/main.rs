//! One server of the Raft lab: `process <id> <n> <port>`.
//!
//! Your work goes where the TODOs are. They name the stages in ASSIGNMENT.md and the sections of the
//! Raft paper. peers.rs explains how to send messages and what it guarantees. Handlers run one at a
//! time and must not block.

// Remove this line when the TODOs are done.
#![allow(dead_code, unused_variables)]

mod connection;
mod journal;
mod net;
mod peers;

use std::time::Duration;
use std::{env, io, process};

use journal::Journal;
use net::number;
use peers::{Event, Id, Node};

const TICK: Duration = Duration::from_millis(50);

fn main() -> io::Result<()> {
    let args: Vec<String> = env::args().collect();
    if args.len() != 4 {
        eprintln!("usage: process <id> <n> <port>");
        process::exit(2);
    }
    Server::new(number(&args[1]), number(&args[2]), number(&args[3]))?.run()
}

/// Add a variant for each kind of timer that you start with `node.after`.
enum Timer {
    Tick,
}

struct Server {
    id: Id,
    n: Id,
    /// The committed words.
    chat_log: Vec<String>,
    journal: Journal,
    node: Node<Timer>,
}

impl Server {
    fn new(id: Id, n: Id, port: u16) -> io::Result<Self> {
        Ok(Server { id, n, chat_log: Vec::new(), journal: Journal::open(id)?, node: Node::new(id, port)? })
    }

    fn run(mut self) -> ! {
        // TODO (persistence; Figure 2): Rebuild the term, the vote and the log from
        // `self.journal.recovered`.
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
            ["msg", mid, word] => self.submit(number(mid), word),
            ["get", ..] => self.node.answer(&format!("chatLog {}", self.chat_log.join(","))),
            ["crash"] => self.node.crash(),
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
    }

    fn submit(&mut self, mid: u64, word: &str) {
        // TODO (election; section 5.3): Append the message to the log, or forward it to the leader.
        // Answer `ack <mid> <index>` once it is committed. The master may send the same mid again.
        self.node.answer(&format!("ack {mid} 0")); // placeholder
    }

    fn on_message(&mut self, sender: Id, message: &str) {
        // TODO (election, replication; sections 5.2 to 5.4): Handle RequestVote, AppendEntries and their
        // replies, which you send with `self.node.send`.
        // TODO (persistence): Record the term, the vote and log changes with `self.journal.append` before
        // you reply.
    }

    fn on_peer_up(&mut self, peer: Id) {
        // Raft does not need this event: the leader's next heartbeat reaches the peer.
    }

    fn on_peer_down(&mut self, peer: Id) {
        // Raft does not need this event: it detects failures by timeouts, which also covers partitions.
    }

    fn on_tick(&mut self) {
        // TODO (election; section 5.2): A leader sends heartbeats. Any other server starts an election
        // when its randomised timeout has passed.
        // TODO (election): Messages can be lost. Forward unacknowledged messages to the leader again.
    }
}
