//! Checks the timestamps of accepted messages.

use ovid_agent::sorted::SortedSet;

use super::super::journal::{Observation, Received};
use super::Rule;

/// Once all servers' wall clocks are correct, new messages get correct timestamps, even if earlier messages
/// have wrong ones.
#[derive(Default)]
pub(in crate::sim) struct Times {
    /// The wall-clock time at which all clocks became correct.
    right_from_ms: Option<i64>,
    /// The messages sent since then.
    written: SortedSet<String>,
}

impl Rule for Times {
    const NAME: &'static str = "times";

    fn observe(&mut self, seen: &Observation) -> Result<(), String> {
        match seen {
            Observation::Calendars { unix_ms } => self.right_from_ms = Some(unix_ms.cast_signed()),
            Observation::Wrote { text, .. } if self.right_from_ms.is_some() => {
                self.written.insert(text.clone());
            }
            Observation::Received(Received { text, time_ms, user, .. }) if self.written.contains(text) => {
                let off_ms = time_ms - self.right_from_ms.unwrap_or_default();
                if off_ms.abs() > OFF_MS_MAX {
                    return Err(format!("{user} received {text} with a time that is wrong by {off_ms} ms"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// The tolerated error of a timestamp. It exceeds the remaining length of a run after the clocks are
/// corrected, but is smaller than any injected clock error.
const OFF_MS_MAX: i64 = 600_000;
