//! Handling of text from users and peers: decoding from common encodings, and escaping so that it cannot
//! control a terminal.
//!
//! `master/ovid_master/system/text.py` implements the same rules for the Python programs. [`metrics`] writes
//! the Prometheus text format.

#![expect(missing_docs, reason = "not in the supported interface")]

mod decode;
mod escape;
pub mod metrics;
mod output;
mod table;

pub use self::decode::{NotText, Utf8Reader, look_alike, plain};
pub use self::escape::{Shown, printable, printable_bytes, stdout};
pub use self::output::{is_closed_output, print_note, print_result};
pub use self::table::table;

/// Joins the entries with commas, or returns `none` if there are none.
pub fn listed(entries: impl IntoIterator<Item: ToString>) -> String {
    let entries: Vec<String> = entries.into_iter().map(|entry| entry.to_string()).collect();
    if entries.is_empty() { "none".to_owned() } else { entries.join(", ") }
}

/// A count and its noun, such as `1 seed` or `2 seeds`.
pub fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The error for a capability that this build lacks because the Cargo feature `feature` of ovid is off.
pub fn needs_feature(capability: &str, feature: &str) -> String {
    format!("this build lacks {capability}; add the feature `{feature}` to ovid in Cargo.toml")
}
