//! A cluster of each implementation. A schedule controls the disks and the network.

mod network;
mod steps;

use ovid_log::raft::RuleSwitches;

pub use self::steps::Counts;
use self::steps::Schedule;

/// Runs `events` events of the schedule for `seed`, with our members obeying `rules`. Returns the counts, or
/// the first difference.
///
/// Elections begin when the schedule says so, even if members had recent contact with a leader. So
/// [`RuleSwitches::votes_wait_for_leases`] is switched off here, and tested by [`walk`](crate::walk).
pub fn cluster(seed: u64, events: u64, rules: RuleSwitches) -> Result<Counts, String> {
    let rules = RuleSwitches { votes_wait_for_leases: false, ..rules };
    let mut schedule = Schedule::new(seed, rules);
    for _ in 0..events {
        schedule.event()?;
    }
    Ok(schedule.counts())
}
