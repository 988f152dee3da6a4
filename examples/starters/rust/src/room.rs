//! The rules of the chat room. No sockets here, so the rules can be tested without a network.

use std::collections::BTreeSet;
use std::process;

pub struct Room {
    id: u32,
    log: Vec<String>,
    alive: BTreeSet<u32>,
}

impl Room {
    pub fn new(id: u32) -> Room {
        // Next: add a server when its link is up, and remove it when it is dead.
        let alive = BTreeSet::from([id]);
        let log = Vec::new();
        Room { id, log, alive }
    }

    /// Carries out one line from the master. Returns the answer, if there is one.
    pub fn command(&mut self, line: &str) -> Option<String> {
        let (name, message) = line.split_once(' ').unwrap_or((line, ""));
        match name {
            "get" => return Some(format!("messages {}", self.log.join(","))),
            "alive" => {
                let ids: Vec<String> = self.alive.iter().map(u32::to_string).collect();
                return Some(format!("alive {}", ids.join(",")));
            }
            "broadcast" => {
                self.log.push(message.to_string());
                // Next: send `msg <own id> <message>` to the other servers, in this order.
            }
            "crash" => process::exit(1),
            // The grader shows standard error when a test fails, so log anything unexpected.
            _ => eprintln!("server {}: unknown command {line:?}", self.id),
        }
        None
    }

    // Next: a method for the lines of other servers, `ping <sender>` and `msg <sender> <contents>`.
}
