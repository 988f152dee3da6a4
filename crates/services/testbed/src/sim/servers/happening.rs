//! The events that a [`ServerWorld`](super::ServerWorld) records, and their conversion to trace events.

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_server::server::PortKind;
use ovid_trace::{Event, What};

/// An event at one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Happening {
    /// The simulated time.
    pub at: Time,
    /// The server.
    pub server: u16,
    /// The kind of event.
    pub what: Seen,
}

/// The kinds of events that are visible from outside a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The server started or restarted.
    Started {
        /// Its new incarnation.
        incarnation: u32,
    },
    /// The server crashed.
    Crashed,
    /// The server was paused.
    Paused,
    /// The server resumed.
    Resumed,
    /// The server accepted a connection as its link to a peer.
    Up {
        /// The server at the other end.
        peer: u16,
        /// The peer's incarnation.
        peer_incarnation: u32,
        /// The number of the connection, the same at both ends.
        connection: u64,
    },
    /// The link to a peer went down.
    Down {
        /// The server at the other end.
        peer: u16,
        /// The number of the connection.
        connection: u64,
        /// A human-readable reason.
        why: &'static str,
    },
    /// The server read a complete line. Heartbeats are not recorded.
    Read {
        /// The server that sent the line; `None` for a master.
        from: Option<u16>,
        /// The number of the connection.
        connection: u64,
        /// The line without its newline.
        line: Bytes,
    },
    /// The server wrote a complete line. Heartbeats are not recorded.
    Wrote {
        /// The server to which the line was sent; `None` for a master.
        to: Option<u16>,
        /// The number of the connection.
        connection: u64,
        /// The line without its newline.
        line: Bytes,
    },
    /// An event from the server's own trace ([`Settings::tracing`](ovid_server::server::Settings::tracing)).
    /// Such a trace already has the lines that the server exchanges with peers and masters, so they are not
    /// also recorded as `Read` and `Wrote`.
    Traced(What),
    /// A partition began.
    Parted {
        /// The id of the partition.
        id: u64,
        /// The servers whose data is blocked.
        from: Vec<u16>,
        /// The servers that the data cannot reach.
        to: Vec<u16>,
    },
    /// A partition ended.
    Healed {
        /// The id of the partition.
        id: u64,
    },
}

impl Happening {
    /// Converts this to a trace event.
    pub fn event(&self) -> Event {
        let names = |servers: &[u16]| servers.iter().map(u16::to_string).collect();
        let text = |line: &Bytes| String::from_utf8_lossy(line).into_owned();
        let link = |connection: &u64| format!("c{connection}");
        let what = match &self.what {
            Seen::Started { .. } => What::Start,
            Seen::Crashed => What::Crash,
            Seen::Paused => What::Pause,
            Seen::Resumed => What::Resume,
            Seen::Up { peer, connection, .. } => What::Up { peer: peer.to_string(), link: link(connection) },
            Seen::Down { peer, connection, why } => {
                What::Down { peer: peer.to_string(), link: link(connection), why: (*why).to_owned() }
            }
            Seen::Read { from: None, line, .. } => What::Command { text: text(line) },
            Seen::Wrote { to: None, line, .. } => What::Answer { text: text(line) },
            Seen::Read { from: Some(from), connection, line } => {
                let (kind, text) = kind_and_text(line);
                What::Receive { from: from.to_string(), link: link(connection), kind, text, id: None }
            }
            Seen::Wrote { to: Some(to), connection, line } => {
                let (kind, text) = kind_and_text(line);
                What::Send { to: to.to_string(), link: link(connection), kind, text, id: None }
            }
            Seen::Traced(what) => what.clone(),
            Seen::Parted { id, from, to } => What::Partition { id: *id, from: names(from), to: names(to) },
            Seen::Healed { id } => What::Heal { id: *id },
        };
        Event { at_ns: self.at.as_nanos(), server: self.server.to_string(), what }
    }
}

/// Whether to record a line. Heartbeats are omitted.
pub(super) fn is_shown(port_kind: PortKind, line: &[u8]) -> bool {
    port_kind != PortKind::Links || !line.starts_with(b"ping ")
}

/// Splits a line into its kind and text, and drops the sender's id, which the event already has:
/// `msg 1 hello` has the kind `msg` and the text `hello`. A binary frame is described by its length.
fn kind_and_text(line: &[u8]) -> (String, String) {
    if line.iter().any(u8::is_ascii_control) {
        return ("bytes".to_owned(), format!("{} bytes", line.len()));
    }
    let line = String::from_utf8_lossy(line);
    let (kind, rest) = line.split_once(' ').unwrap_or((&line, ""));
    let text = rest.split_once(' ').map_or(rest, |(_, text)| text);
    (kind.to_owned(), text.to_owned())
}
