//! The times at which messages were accepted.

use std::collections::BTreeSet;

use super::super::journal::{Observation, Received};
use super::Rule;

/// Once the calendars of all servers are right, so are the times of new messages, whatever the times of
/// earlier ones are.
#[derive(Default)]
pub(in crate::sim) struct Times {
    /// The calendar time since which calendars are right.
    right_from_ms: Option<i64>,
    /// The messages written since then.
    written: BTreeSet<String>,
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

/// This is more than the rest of a run, and less than the errors of wrong calendars.
const OFF_MS_MAX: i64 = 600_000;
