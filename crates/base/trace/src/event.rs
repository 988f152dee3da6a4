//! The events of a trace.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An event on one server. Here a server is either a server process or a single agent in a simulation.
///
/// A send matches a receive if both have the same `id`. Without ids, the n-th send of a given kind from one
/// server to another over one `link` matches the n-th such receive. A send without a matching receive was
/// lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Nanoseconds since the beginning of the run.
    pub at_ns: u64,
    /// The server on which the event happened. Meaningless for [`What::Partition`] and [`What::Heal`], which
    /// concern the whole network.
    pub server: String,
    /// What happened.
    #[serde(flatten)]
    pub what: What,
}

/// The kinds of events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum What {
    /// The first event in the trace of a real server. It records the wall-clock time at which `at_ns` was 0,
    /// so that the traces of several processes can be merged.
    Origin {
        /// Nanoseconds since the Unix epoch.
        unix_ns: u64,
    },
    /// The server started, or restarted after a crash.
    Start,
    /// The server stopped without a clean shutdown.
    Crash,
    /// The server shut down cleanly.
    Stop,
    /// The server was suspended.
    Pause,
    /// The server continued after a pause.
    Resume,
    /// A link came up.
    Up {
        /// The server at the other end.
        peer: String,
        /// The link's name, which is the same at both ends.
        link: String,
    },
    /// A link went down.
    Down {
        /// The server at the other end.
        peer: String,
        /// The link, as in [`What::Up`].
        link: String,
        /// The reason, as human-readable text.
        why: String,
    },
    /// A message was sent.
    Send {
        /// The receiver.
        to: String,
        /// The link. Empty if the transport has no links.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        link: String,
        /// The kind of message.
        kind: String,
        /// The contents, as text.
        text: String,
        /// Identifies the message on transports that may lose, duplicate or reorder messages.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    /// A message was received.
    Receive {
        /// The sender.
        from: String,
        /// The link. Empty if the transport has no links.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        link: String,
        /// The kind of message.
        kind: String,
        /// The contents, as text.
        text: String,
        /// The same id as in the send.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
    },
    /// A message sent by this server will not arrive.
    Drop {
        /// The receiver.
        to: String,
        /// The same id as in the send.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// The reason, as human-readable text.
        why: String,
    },
    /// A partition began: messages from any of `from` no longer reach any of `to`.
    Partition {
        /// Identifies the partition.
        id: u64,
        /// The servers whose messages are lost.
        from: Vec<String>,
        /// The servers that do not receive them.
        to: Vec<String>,
    },
    /// A partition has ended.
    Heal {
        /// The id of the partition.
        id: u64,
    },
    /// The server received a command.
    Command {
        /// The command.
        text: String,
    },
    /// The server replied to a command.
    Answer {
        /// The reply.
        text: String,
    },
    /// An agent's note about its own state.
    Note {
        /// The text of the note.
        text: String,
    },
}

impl What {
    /// The event's name, as in the JSON line.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Origin { .. } => "origin",
            Self::Start => "start",
            Self::Crash => "crash",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Up { .. } => "up",
            Self::Down { .. } => "down",
            Self::Send { .. } => "send",
            Self::Receive { .. } => "receive",
            Self::Drop { .. } => "drop",
            Self::Partition { .. } => "partition",
            Self::Heal { .. } => "heal",
            Self::Command { .. } => "command",
            Self::Answer { .. } => "answer",
            Self::Note { .. } => "note",
        }
    }

    /// Whether this is a network event: a drop, a partition or a heal. No server observes such an event, so
    /// it is not part of the happened-before order.
    pub fn is_of_network(&self) -> bool {
        matches!(self, Self::Drop { .. } | Self::Partition { .. } | Self::Heal { .. })
    }

    /// The other servers that the event names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let (one, some, more): (Option<&String>, &[String], &[String]) = match self {
            Self::Up { peer: name, .. }
            | Self::Down { peer: name, .. }
            | Self::Send { to: name, .. }
            | Self::Receive { from: name, .. }
            | Self::Drop { to: name, .. } => (Some(name), &[], &[]),
            Self::Partition { from, to, .. } => (None, from, to),
            _ => (None, &[], &[]),
        };
        one.into_iter().chain(some).chain(more).map(String::as_str)
    }
}

/// Describes the event, for example `sends msg to 1: hello`.
impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Origin { unix_ns } => write!(f, "began {unix_ns} ns after 1970"),
            Self::Start => f.write_str("starts"),
            Self::Crash => f.write_str("crashes"),
            Self::Stop => f.write_str("stops"),
            Self::Pause => f.write_str("pauses"),
            Self::Resume => f.write_str("runs again"),
            Self::Up { peer, .. } => write!(f, "link to {peer} comes up"),
            Self::Down { peer, why, .. } => write!(f, "link to {peer} goes down: {why}"),
            Self::Send { to, kind, text, .. } => write!(f, "sends {kind} to {to}: {text}"),
            Self::Receive { from, kind, text, .. } => write!(f, "receives {kind} from {from}: {text}"),
            Self::Drop { to, why, .. } => write!(f, "a message to {to} is lost: {why}"),
            Self::Partition { from, to, .. } => {
                write!(f, "messages from {} no longer reach {}", from.join(", "), to.join(", "))
            }
            Self::Heal { id } => write!(f, "partition {id} is healed"),
            Self::Command { text } => write!(f, "is given a command: {text}"),
            Self::Answer { text } => write!(f, "answers: {text}"),
            Self::Note { text } => write!(f, "notes: {text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_a_flat_line_of_json() {
        let what = What::Send {
            to: "1".into(),
            link: "a-b".into(),
            kind: "msg".into(),
            text: "hello".into(),
            id: None,
        };
        let event = Event { at_ns: 5, server: "0".into(), what };
        let line = serde_json::to_string(&event).expect("plain fields");
        assert_eq!(
            line,
            r#"{"at_ns":5,"server":"0","event":"send","to":"1","link":"a-b","kind":"msg","text":"hello"}"#
        );
        assert_eq!(serde_json::from_str::<Event>(&line).expect("an event"), event);
    }
}
