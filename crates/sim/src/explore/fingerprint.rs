//! Hashes of what a value shows by `Debug`.

use std::fmt::{self, Debug, Write};

use ovid_agent::time::Time;

use crate::Digest;

/// The hash of a value. Times in it count relative to `now`, so that a state can occur again at a later time.
pub(super) fn fingerprint(value: &impl Debug, now: Time) -> u64 {
    let mut shown = Shown { text: Vec::with_capacity(TEXT_BYTES_USUAL), now, after: After::Else };
    write!(shown, "{value:?}").expect("this takes everything");
    let mut digest = Digest::default();
    digest.bytes(&shown.text);
    digest.value()
}

/// Most agents show less.
const TEXT_BYTES_USUAL: usize = 2_000;

/// What a value shows: `Debug` writes a [`Time`] as its name, a parenthesis and its number. It writes many short pieces, so
/// they are hashed together.
struct Shown {
    text: Vec<u8>,
    now: Time,
    after: After,
}

/// What was written last.
#[derive(Clone, Copy)]
enum After {
    TheNameOfTime,
    ItsParenthesis,
    Else,
}

impl Write for Shown {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let after = self.after;
        self.after = match (after, text) {
            (_, "Time") => After::TheNameOfTime,
            (After::TheNameOfTime, "(") => After::ItsParenthesis,
            _ => After::Else,
        };
        if let After::ItsParenthesis = after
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
