//! Truncation of check output.

use crate::daemon::model::Status;

/// The status and output of one run.
pub(super) type RunResult = (Status, String);

/// The maximum output size that is gossiped, in bytes. It is small because every member stores the output of
/// every check.
pub(super) const OUTPUT_BYTES_MAX: usize = 1024;

/// Returns the tail of a check's output, with a note if anything was cut off. `bytes` may already be only the
/// end of the output, whose full length is `written`.
pub(super) fn tail(bytes: &[u8], written: u64) -> String {
    let text = String::from_utf8_lossy(bytes);
    let text = text.trim_end();
    if text.len() <= OUTPUT_BYTES_MAX && bytes.len() as u64 >= written {
        return text.to_owned();
    }
    let heading = format!("(tail of {written} bytes)\n");
    let mut from = text.len().saturating_sub(OUTPUT_BYTES_MAX - heading.len());
    while !text.is_char_boundary(from) {
        from += 1;
    }
    heading + &text[from..]
}

/// Truncates text, such as a response body, to the output limit.
pub(super) fn truncated(mut text: String) -> String {
    let mut until = text.len().min(OUTPUT_BYTES_MAX);
    while !text.is_char_boundary(until) {
        until -= 1;
    }
    text.truncate(until);
    text
}
