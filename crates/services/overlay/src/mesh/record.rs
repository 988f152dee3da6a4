//! Trace records for links.

use ovid_agent::grid::BoxAddress;
use ovid_agent::{Conn, Why, Wire};

use crate::Message;

/// A link event to record in a trace.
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
    /// A message arrived from a neighbour.
    Received { from: BoxAddress, kind: &'static str, text: String },
    /// A free-form note.
    Note(String),
}

/// Formats a message for traces. Sender and receiver produce the same text.
pub(super) fn trace_text<M: Wire>(message: &Message<BoxAddress, M>) -> String {
    const SHOWN_CHARS_MAX: usize = 400;
    let text = match message {
        Message::Payload(payload) => format!("{payload:?}"),
        Message::Control(control) => format!("{control:?}"),
    };
    text.chars().take(SHOWN_CHARS_MAX).collect()
}
