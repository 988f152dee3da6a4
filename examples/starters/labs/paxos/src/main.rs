//! One server of the Paxos lab: `process <id> <n> <port>`.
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

use std::time::Duration;
use std::{env, io, process};

use journal::Journal;
use net::number;
use peers::{Event, Id, Node};

const TICK: Duration = Duration::from_millis(100);
const CRASH_POINTS: &[&str] = &["crashP1a", "crashP2a", "crashDecision", "crashAfterP1b", "crashAfterP2b"];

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
    /// The chosen words, up to the first gap.
    chat_log: Vec<String>,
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
            chat_log: Vec::new(),
            crash_point: None,
            crash_recipients: Vec::new(),
            journal: Journal::open(id)?,
            node: Node::new(id, port)?,
        })
    }

    fn run(mut self) -> ! {
        // TODO (promise 5): Rebuild the acceptor's state and the log from `self.journal.recovered`.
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
            [name, ref ids @ ..] if CRASH_POINTS.contains(&name) => {
                // TODO (promise 7): Call `self.node.crash()` when the server reaches this point. Messages
                // that you have sent to other servers still arrive.
                self.crash_point = Some(name.to_owned());
                self.crash_recipients = ids.iter().copied().map(number).collect();
            }
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
    }

    fn submit(&mut self, mid: u64, word: &str) {
        // TODO (promises 2, 3 and 4): Get the message chosen for a slot, unless it is in the log already.
        // Then answer `ack <mid> <slot>`.
        self.node.answer(&format!("ack {mid} 0")); // placeholder
    }

    fn on_message(&mut self, sender: Id, message: &str) {
        // TODO (promises 1, 2 and 6): Handle P1a, P1b, P2a, P2b and decisions, which you send with
        // `self.node.send`. Record a promise or vote with `self.journal.append` before you reply.
    }

    fn on_peer_up(&mut self, peer: Id) {
        // Optional: help the peer to catch up without waiting for the next tick.
    }

    fn on_peer_down(&mut self, peer: Id) {
        // Optional: a hint that the peer may have crashed. A partition or a pause is not reported here.
    }

    fn on_tick(&mut self) {
        // TODO (promises 1 and 3): Messages can be lost (see "Fault model"). Repeat unanswered requests,
        // replace a silent leader, and ask for decisions that this server has missed.
    }
}
