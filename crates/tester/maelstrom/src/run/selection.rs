//! Numbers the requests and faults of a run, so that a shrinker can leave some of them out.
//!
//! The time and the random choices of a numbered request depend only on the seed and on its number. Leaving
//! out one request therefore changes the others as little as possible. In exchange, a request that is due
//! while all clients are busy is dropped instead of delayed.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_search::{Happened, Selection};

use super::Run;
use crate::nemesis::Step;

pub(super) struct Numbering {
    selection: Selection,
    rng: Rng,
    /// Set if the next request is a *twin*, which has the time and the random choices of the previous one.
    twin: Option<Rng>,
    requests: u64,
    faults: u64,
    has_skipped_join: bool,
    /// Whether requests are no longer subject to the selection.
    is_lifted: bool,
    happened: Happened,
}

impl Run {
    /// Numbers the requests and faults, and keeps only the selected ones. Call this before the first input.
    #[doc(hidden)]
    pub fn select(&mut self, selection: Selection) {
        let (rng, happened) = (self.rng.fork(), Happened::default());
        let (has_skipped_join, is_lifted) = (false, false);
        self.numbering = Some(Numbering {
            selection,
            rng,
            twin: None,
            requests: 0,
            faults: 0,
            has_skipped_join,
            is_lifted,
            happened,
        });
    }

    /// Sends all further requests, whatever the selection says, and leaves them out of [`Run::happened`].
    pub(crate) fn lift_selection(&mut self) {
        self.numbering.iter_mut().for_each(|numbering| numbering.is_lifted = true);
    }

    #[doc(hidden)]
    pub fn happened(&self) -> Happened {
        self.numbering.as_ref().map_or_default(|numbering| numbering.happened.clone())
    }

    pub(super) fn omits_all_faults(&self) -> bool {
        self.numbering.as_ref().is_some_and(|numbering| numbering.selection.omits_all_faults())
    }

    /// Adds a note from the host to the report.
    pub(crate) fn remark(&mut self, text: String) {
        self.remarks.insert(text);
    }

    /// Sends the numbered request that is `due`, if it is selected. Returns when the next one is due.
    pub(super) fn send_numbered(&mut self, now: Time, due: Time, interval: Duration) -> Option<Time> {
        let mut numbering = self.numbering.take()?;
        numbering.requests += 1;
        let (number, is_twin) = (numbering.requests, numbering.twin.is_some());
        let rng = numbering.twin.take().unwrap_or_else(|| numbering.rng.fork());
        // A node answers within microseconds, so its threads would otherwise hardly ever compete for a key.
        let has_twins =
            self.thorough.is_none() && self.settings.concurrency as usize > self.nodes.present().len();
        numbering.twin = (has_twins && !is_twin && numbering.rng.below(TWIN_EVERY) == 0).then(|| rng.clone());
        let is_kept = numbering.is_lifted || numbering.selection.keeps_request(number);
        if now.since(due) < LATE_MAX && is_kept {
            let shared = std::mem::replace(&mut self.rng, rng);
            if self.send_from_any_client(now, is_twin) && !numbering.is_lifted {
                numbering.happened.requests.push((number, now));
            }
            self.rng = shared;
        }
        // The mean rate is unchanged.
        let intervals = if numbering.twin.is_some() { 0 } else { 1 + u32::from(is_twin) };
        let gap = numbering.rng.duration(Duration::ZERO, interval * 2) * intervals;
        let next = due + self.pace(gap, &mut numbering.rng);
        self.numbering = Some(numbering);
        Some(next)
    }

    /// Whether to carry out a step of the nemesis. A step that ends a fault is harmless even if the fault was
    /// omitted, so it is always carried out. The exception is `Leave`, which is skipped if its `Join` was.
    pub(super) fn is_selected(&mut self, now: Time, step: &Step) -> bool {
        let Some(numbering) = &mut self.numbering else { return true };
        match step {
            Step::Heal | Step::Restart | Step::Resume => true,
            Step::Leave(_) => !std::mem::take(&mut numbering.has_skipped_join),
            Step::Cut(_) | Step::Kill(_) | Step::Pause(_) | Step::Join => {
                numbering.faults += 1;
                let is_kept = numbering.selection.keeps_fault(numbering.faults);
                numbering.happened.faults.extend(is_kept.then_some((numbering.faults, now)));
                numbering.has_skipped_join |= *step == Step::Join && !is_kept;
                is_kept
            }
        }
    }
}

/// A request that is this late is dropped, because no client was free when it was due.
const LATE_MAX: Duration = Duration::from_micros(100);
const TWIN_EVERY: u64 = 4;
