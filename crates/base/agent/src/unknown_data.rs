//! The error for stored data that is intact, but that this version does not understand. Such data is never
//! skipped or treated as damage: a replica that skipped it would diverge, and a repair would destroy it.

use std::fmt::Display;

/// Formats the error. `what` names the data, as in `record 7`.
pub fn error(what: impl Display) -> String {
    format!("cannot understand {what}: {CAUSE} has probably written it. Run that version on this server")
}

/// Whether `why` is the error for unknown data. A log's failures reach the host as text, and the host has to
/// recognize this one because it must halt the agent ([`Agent::halted`](crate::Agent::halted)).
pub fn is_error(why: &str) -> bool {
    why.contains(CAUSE)
}

const CAUSE: &str = "a later version of ovid";
