//! Handles the commands of the master (the lab's test driver). A command submits a message, reads the log, or
//! crashes the server in the middle of a phase. This module also defines the injected bugs.

use ovid_agent::Outbox;
use serde::Deserialize;

use super::leader::Leader;
use super::{Body, Chat, Paxos, PaxosMessage};

/// A command to crash when sending the next message of a given kind.
#[derive(Clone, Debug)]
pub(super) struct Crash {
    kind: String,
    /// The servers that still receive the message; `None` for all.
    only_to: Option<Vec<u32>>,
}

/// An injected bug, used to build deliberately wrong lab submissions and to test the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// The acceptor does not write to its log.
    Forgetful,
    /// A new leader ignores previously accepted proposals.
    Careless,
    /// A minority counts as a quorum.
    Minority,
    /// A new leader does not fill gaps in the log.
    Skipping,
    /// The replica skips undecided slots, so it appends later messages to the chat log before earlier ones.
    Hasty,
    /// A message that is chosen for two slots appears twice in the chat log.
    Repeating,
}

/// The suffixes of the `crash` command. Each names the message after which the server crashes.
const CRASHES: [&str; 5] = ["P1a", "P2a", "Decision", "AfterP1b", "AfterP2b"];

impl Paxos {
    /// Executes a command from the master and returns the reply, if any. The acknowledgement of a `msg` is
    /// not a reply, so a later `get` does not have to wait for it.
    pub(super) fn obey(&mut self, line: &str, out: &mut Outbox<PaxosMessage>) -> Option<String> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match (verb, rest.split_once(' ')) {
            ("msg", Some((id, text))) => {
                let chat = Chat { id: id.to_owned(), text: text.to_owned() };
                match self.indexes.get(id) {
                    Some(index) => out.say(format!("ack {id} {index}")),
                    None => self.submit(chat, out),
                }
                None
            }
            ("get", _) => {
                let texts: Vec<&str> = self.log.iter().map(|chat| &*chat.text).collect();
                Some(format!("chatLog {}", texts.join(",")))
            }
            ("crash", _) => {
                self.stop(out);
                None
            }
            _ => match verb.strip_prefix("crash").filter(|kind| CRASHES.contains(kind)) {
                Some(kind) => {
                    let after = kind.strip_prefix("After");
                    let ids = || rest.split_whitespace().filter_map(|id| id.parse().ok()).collect();
                    let only_to = after.is_none().then(ids);
                    if kind == "P1a" {
                        // An active leader sends no more `P1a`, so it would never crash. Step down to force a
                        // new ballot.
                        self.leader = Leader::Passive;
                    }
                    self.crash = Some(Crash { kind: after.unwrap_or(kind).to_owned(), only_to });
                    None
                }
                None => {
                    Some(format!("error expected msg ID TEXT, get chatLog or a crash command, not {line:?}"))
                }
            },
        }
    }

    /// Sends a message to several servers, then crashes if the master has ordered a crash at this kind of
    /// message.
    pub(super) fn multicast(&mut self, to: &[u32], body: &Body, out: &mut Outbox<PaxosMessage>) {
        let crash = self.crash.take_if(|crash| self.is_running && crash.kind == body.kind());
        let only_to = crash.as_ref().and_then(|crash| crash.only_to.as_deref());
        for &id in only_to.unwrap_or(to) {
            self.send(id, body.clone(), out);
        }
        if crash.is_some() {
            self.stop(out);
        }
    }

    fn stop(&mut self, out: &mut Outbox<PaxosMessage>) {
        self.is_running = false;
        out.stop();
    }
}
