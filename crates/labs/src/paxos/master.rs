//! What the master can do: give a message, read the log, and kill the server in the middle of a phase. Also the
//! deliberate mistakes that a server can have.

use ovid_agent::Outbox;
use serde::Deserialize;

use super::leader::Leader;
use super::{Body, Chat, Paxos, PaxosMessage};

/// The master wants this server to crash when it sends the next message of a kind.
#[derive(Clone, Debug)]
pub(super) struct Crash {
    kind: String,
    /// The servers that still get this message; `None` if all do.
    only_to: Option<Vec<u32>>,
}

/// A deliberate mistake, for wrong submissions and for tests of the checkers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Flaw {
    /// The acceptor does not write to its log.
    Forgetful,
    /// A new leader does not care for what others have accepted.
    Careless,
    /// Less than a majority is enough.
    Minority,
    /// A new leader does not fill the slots that were skipped.
    Skipping,
    /// The replica shows later slots before earlier ones.
    Hasty,
    /// A message that is chosen for two slots is shown twice.
    Repeating,
}

/// What may follow `crash` in a command: the server dies when it has sent such a message.
const CRASHES: [&str; 5] = ["P1a", "P2a", "Decision", "AfterP1b", "AfterP2b"];

impl Paxos {
    /// Obeys a line of the master, and returns the answer. Acknowledgements are no answers: `get` does not wait for them.
    pub(super) fn obey(&mut self, line: &str, out: &mut Outbox<PaxosMessage>) -> Option<String> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        match (verb, rest.split_once(' ')) {
            ("msg", Some((id, text))) => {
                let chat = Chat { id: id.to_owned(), text: text.to_owned() };
                match self.places.get(id) {
                    Some(place) => out.say(format!("ack {id} {place}")),
                    None => self.wish(chat, out),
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
                        // A leader sends no more requests of phase 1, unless it begins again.
                        self.leader = Leader::Passive;
                    }
                    self.crash = Some(Crash { kind: after.unwrap_or(kind).to_owned(), only_to });
                    None
                }
                None => Some(format!("error expected msg ID TEXT, get chatLog or crash.., not {line:?}")),
            },
        }
    }

    /// Sends a message to several servers. If the master wants a crash at this message, it is the last one.
    pub(super) fn tell(&mut self, to: &[u32], body: &Body, out: &mut Outbox<PaxosMessage>) {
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
