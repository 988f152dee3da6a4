//! One member of each implementation among simulated peers: see the crate's documentation.

use std::panic::catch_unwind;

use ovid_log::raft::RuleSwitches;
use ovid_oracle::walk::{Counts, walk};
use ovid_oracle::{first_seed, seeds};

const STEPS: u64 = 300;
const FREE: RuleSwitches = RuleSwitches { votes_wait_for_leases: false, ..RuleSwitches::ALL };

#[test]
fn members_of_both_implementations_behave_alike() {
    let mut sum = Counts::default();
    for seed in first_seed()..first_seed() + seeds() {
        for rules in [RuleSwitches::ALL, FREE] {
            let counts = walk(seed, STEPS, rules, rules.votes_wait_for_leases);
            sum += counts.unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        }
    }
    println!("{sum:?}");
    if seeds() >= 20 {
        let Counts { steps: _, messages, leaderships, committed, learnt, cuts, restarts } = sum;
        for count in [messages, leaderships, committed, learnt, cuts, restarts] {
            assert!(count >= seeds() / 4, "the schedules have too little coverage: {sum:?}");
        }
    }
}

/// Whether some walk detects that a rule is switched off, by a difference or by a panic.
fn is_detected(rules: RuleSwitches, is_bound: bool) -> bool {
    (1..=300).any(|seed| {
        let found = catch_unwind(|| walk(seed, STEPS, rules, is_bound).is_err());
        found.unwrap_or(true)
    })
}

#[test]
fn a_member_that_votes_for_old_logs_is_detected() {
    assert!(is_detected(RuleSwitches { vote_checks_log: false, ..RuleSwitches::ALL }, true));
}

#[test]
fn a_member_that_votes_twice_in_a_term_is_detected() {
    assert!(is_detected(RuleSwitches { one_vote_a_term: false, ..RuleSwitches::ALL }, true));
}

#[test]
fn a_member_that_forgets_its_leader_is_detected() {
    assert!(is_detected(FREE, true));
}

#[test]
fn a_leader_that_commits_by_counting_old_entries_is_detected() {
    assert!(is_detected(RuleSwitches { commit_needs_current_term: false, ..RuleSwitches::ALL }, true));
}

#[test]
fn a_member_that_keeps_conflicting_entries_is_detected() {
    assert!(is_detected(RuleSwitches { truncate_conflicts: false, ..RuleSwitches::ALL }, true));
}

#[test]
fn a_member_that_acknowledges_before_a_sync_is_detected() {
    assert!(is_detected(RuleSwitches { acknowledge_after_sync: false, ..RuleSwitches::ALL }, true));
}

#[test]
fn a_member_that_votes_before_a_sync_is_detected() {
    assert!(is_detected(RuleSwitches { vote_after_sync: false, ..RuleSwitches::ALL }, true));
}
