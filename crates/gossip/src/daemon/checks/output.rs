//! The text that a check shows.

use crate::daemon::model::Status;

/// What a run has found out.
pub(super) type Finding = (Status, String);

/// The longest output that other members get, in bytes. Each of them keeps it for each check.
pub(super) const OUTPUT_BYTES_MAX: usize = 1024;

/// The end of an output of `written` bytes, as text, and how much of it that is. `bytes` may be a part already.
pub(super) fn shown(bytes: &[u8], written: u64) -> String {
    let text = String::from_utf8_lossy(bytes);
    let text = text.trim_end();
    if text.len() <= OUTPUT_BYTES_MAX && bytes.len() as u64 >= written {
        return text.to_owned();
    }
    let heading = format!("(the end of {written} bytes)\n");
    let mut from = text.len().saturating_sub(OUTPUT_BYTES_MAX - heading.len());
    while !text.is_char_boundary(from) {
        from += 1;
    }
    heading + &text[from..]
}

/// The beginning of a text, which a response may make too long.
pub(super) fn beginning(mut text: String) -> String {
    let mut until = text.len().min(OUTPUT_BYTES_MAX);
    while !text.is_char_boundary(until) {
        until -= 1;
    }
    text.truncate(until);
    text
}
