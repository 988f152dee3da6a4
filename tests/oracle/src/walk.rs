//! One member of each implementation among simulated peers.

mod others;
mod pair;
mod steps;

use ovid_log::raft::RuleSwitches;

pub use self::steps::Counts;
use self::steps::Walk;

/// Runs `steps` random steps for `seed`, with our member obeying `rules`. Returns the counts, or the first
/// difference. If `is_bound` is set, the raft-rs member refuses votes after recent contact with a leader.
pub fn walk(seed: u64, steps: u64, rules: RuleSwitches, is_bound: bool) -> Result<Counts, String> {
    let mut walk = Walk::new(seed, rules, is_bound);
    for _ in 0..steps {
        walk.step()?;
    }
    Ok(walk.counts())
}
