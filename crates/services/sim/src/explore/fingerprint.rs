//! Fingerprints of values, computed from their `Debug` output.

use std::fmt::{self, Debug, Write};

use ovid_agent::time::Time;

use crate::Digest;

/// Hashes a value's `Debug` output. Times are made relative to `now`, so that a state that recurs later has
/// the same fingerprint.
pub(super) fn fingerprint(value: &impl Debug, now: Time) -> u64 {
    let mut buffer = DebugBuffer { text: Vec::with_capacity(TEXT_BYTES_USUAL), now, after: After::Other };
    write!(buffer, "{value:?}").expect("writing to the buffer cannot fail");
    let mut digest = Digest::default();
    digest.bytes(&buffer.text);
    digest.value()
}

/// The initial buffer capacity, which is enough for most agents.
const TEXT_BYTES_USUAL: usize = 2_000;

/// Collects `Debug` output and rewrites the times in it. `Debug` writes a [`Time`] as three pieces: `Time`,
/// `(` and a number. The output is buffered because hashing it in one go is cheaper than hashing many short
/// pieces.
struct DebugBuffer {
    text: Vec<u8>,
    now: Time,
    after: After,
}

/// The kind of piece that was written most recently.
#[derive(Clone, Copy)]
enum After {
    TimeName,
    TimeParenthesis,
    Other,
}

impl Write for DebugBuffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let after = self.after;
        self.after = match (after, text) {
            (_, "Time") => After::TimeName,
            (After::TimeName, "(") => After::TimeParenthesis,
            _ => After::Other,
        };
        if let After::TimeParenthesis = after
            && let Ok(at) = text.parse::<u64>()
        {
            self.text.extend_from_slice(&at.wrapping_sub(self.now.as_nanos()).to_le_bytes());
        } else {
            self.text.extend_from_slice(text.as_bytes());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_count_relative_to_the_clock() {
        let at = |time, now| fingerprint(&("a", Time::from_nanos(time), 7), Time::from_nanos(now));
        assert_eq!(at(5, 3), at(12, 10));
        assert_ne!(at(5, 3), at(5, 4));
        assert_ne!(fingerprint(&"a", Time::ZERO), fingerprint(&"b", Time::ZERO));
    }
}
