//! What a trace shows of links.

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Conn, Why, Wire};

use crate::Message;

/// Something that a trace shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MeshRecord {
    /// A link came up.
    Up(BoxAddress, Conn),
    /// A link went down.
    Down(BoxAddress, Why),
    /// A node cannot be reached.
    Unreachable(BoxAddress),
    /// A message was sent to a neighbour.
    Sent { to: BoxAddress, kind: &'static str, text: String },
    /// A message of a neighbour has arrived.
    Received { from: BoxAddress, kind: &'static str, text: String },
    /// Anything else.
    Note(String),
}

/// The text of a message in traces, the same at both ends.
pub(super) fn shown<M: Wire>(message: &Message<BoxAddress, M>) -> String {
    const SHOWN_CHARS_MAX: usize = 400;
    let text = match message {
        Message::Payload(payload) => format!("{payload:?}"),
        Message::Control(control) => format!("{control:?}"),
    };
    text.chars().take(SHOWN_CHARS_MAX).collect()
}
