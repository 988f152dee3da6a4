//! Text from people and peers: decoded from any common encoding, and escaped so that it cannot control a terminal.
//!
//! `master/text.py` has the same rules for the Python programs. [`metrics`] writes what Prometheus reads.

#![expect(missing_docs, reason = "not in the supported interface")]

pub mod metrics;
mod output;
mod reading;
mod showing;

pub use self::output::{is_closed_output, print_note, print_result};
pub use self::reading::{NotText, Utf8Reader, look_alike, plain};
pub use self::showing::{Shown, printable, printable_bytes, stdout};

/// The entries with commas between them; `none` if there are none.
pub fn listed(entries: impl IntoIterator<Item: ToString>) -> String {
    let entries: Vec<String> = entries.into_iter().map(|entry| entry.to_string()).collect();
    if entries.is_empty() { "none".to_owned() } else { entries.join(", ") }
}
