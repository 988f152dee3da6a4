//! Clusters of both implementations over random schedules: see the crate's documentation.

use std::panic::catch_unwind;

use ovid_log::raft::RuleSwitches;
use ovid_oracle::cluster::{Counts, cluster};
use ovid_oracle::{first_seed, seeds};

const EVENTS: u64 = 60;

#[test]
fn clusters_of_both_implementations_reach_the_same_state() {
    let mut sum = Counts::default();
    for seed in first_seed()..first_seed() + seeds() {
        let counts = cluster(seed, EVENTS, RuleSwitches::ALL);
        sum += counts.unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    println!("{sum:?}");
    if seeds() >= 20 {
        let Counts { leaderships, records, restarts, cuts } = sum;
        for count in [leaderships, records, restarts, cuts] {
            assert!(count >= seeds(), "the schedules have too little coverage: {sum:?}");
        }
    }
}

/// Whether some schedule detects that a rule is switched off, by a difference or by a panic.
fn is_detected(rules: RuleSwitches) -> bool {
    (1..=300).any(|seed| catch_unwind(|| cluster(seed, EVENTS, rules).is_err()).unwrap_or(true))
}

#[test]
fn votes_for_old_logs_are_detected() {
    assert!(is_detected(RuleSwitches { vote_checks_log: false, ..RuleSwitches::ALL }));
}

#[test]
fn conflicting_entries_that_stay_are_detected() {
    assert!(is_detected(RuleSwitches { truncate_conflicts: false, ..RuleSwitches::ALL }));
}

#[test]
fn acknowledgements_before_a_sync_are_detected() {
    assert!(is_detected(RuleSwitches { acknowledge_after_sync: false, ..RuleSwitches::ALL }));
}
