//! Feeds a run from the tape of a search. The same tape gives the same run, so a report can be written
//! without starting the nodes again.

use ovid_agent::time::Time;
use ovid_search::{Entry, Recording};

use super::{Input, Output, Run};

impl Run {
    #[doc(hidden)]
    pub fn apply(&mut self, now: Time, entry: &Entry) -> Vec<Output> {
        match *entry {
            Entry::Timeout => return self.handle(now, Input::Timeout),
            Entry::Line { node, ref line } if !line.trim_ascii().is_empty() => {
                return self.handle(now, Input::Line { node, line });
            }
            Entry::Exit { node, ref how } => {
                return self.handle(now, Input::Ended { node, how: how.clone() });
            }
            Entry::Recovered => return self.end_load(now),
            Entry::Fault { has_ended } => self.note_fault(has_ended),
            Entry::Healed => self.lift_selection(),
            Entry::Line { .. } | Entry::Log { .. } | Entry::Observed(_) => {}
            Entry::Failed(ref what) => self.fail(what.clone()),
            Entry::Abandoned(ref why) => {
                if let Some(why) = why {
                    self.remark(why.clone());
                }
                self.interrupt();
            }
        }
        Vec::new()
    }

    /// Brings a new run to the end of a recorded one.
    #[doc(hidden)]
    pub fn replay<E, F>(&mut self, recording: &Recording<E, F>) {
        for (at, entry) in recording.tape.entries() {
            self.apply(*at, entry);
        }
        recording.notes().for_each(|note| self.remark(note.to_owned()));
    }
}
