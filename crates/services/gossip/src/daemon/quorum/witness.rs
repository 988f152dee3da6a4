//! Notices that the store has gone back in time. If the data folders of all voters that had a write are
//! replaced by older copies, only the daemons that have seen the write can tell.

use std::time::Duration;

use ovid_agent::time::Time;

use super::store::{LEAP, Query};
use super::{Caller, Quorum};

#[derive(Default)]
pub(super) struct Witness {
    log: Option<u64>,
    /// The highest index in any reply from that log.
    highest: u64,
    /// The last read of the store's index.
    check: Option<Caller>,
    /// The index that the store had, and the lower one that it had later.
    fall: Option<(u64, u64)>,
}

impl Witness {
    pub(super) fn on_reply(&mut self, caller: Caller, index: u64) {
        // Reads report the index 1 for an empty store.
        if let Caller::Witness(seen) = caller
            && index.max(1) < seen
        {
            self.fall.get_or_insert((seen, index));
            self.highest = index;
        }
        self.highest = self.highest.max(index);
        // A restore makes the indexes leap, and replaces everything.
        self.fall.take_if(|(_, fallen_to)| index >= fallen_to.saturating_add(LEAP));
    }

    pub(super) fn problem(&self) -> Option<String> {
        let (seen, index) = self.fall?;
        Some(format!(
            "the group has lost committed writes: this daemon has seen index {seen}, and the group went back \
             to {index}, so locks may have been granted twice; to accept the loss, restart this daemon"
        ))
    }
}

impl Quorum {
    /// Called when the target has changed, as it does after each election and each restart of that voter.
    pub(super) fn check_index(&mut self, now: Time) {
        let Some(target) = self.target else { return };
        if let Some(earlier) = self.witness.check.take() {
            self.client.cancel(earlier);
        }
        if self.witness.log != target.log {
            self.witness = Witness { log: target.log, ..Witness::default() };
        } else if target.has_leader {
            let caller = Caller::Witness(self.witness.highest);
            self.witness.check = Some(caller);
            self.query(now, caller, &Query::Txn(Vec::new()), false, Duration::ZERO);
        }
    }
}
