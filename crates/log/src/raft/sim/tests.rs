//! Runs of the correct Raft, and of variants that leave out one rule each. These prove that the checkers can
//! fail and that each rule is needed.

use std::time::Duration;

use ovid_agent::rng::Probability;
use ovid_sim::{Carrier, FailureModel, Fault, Plan, Scenario, Severity, Violation, replay_command};

use super::{Cluster, RaftScenario, run_service};
use crate::raft::{Reads, RuleSwitches};

fn plan(seed: u64) -> Plan {
    let carrier = if seed.is_multiple_of(3) { Carrier::Datagram } else { Carrier::Stream };
    let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
    let faults = RaftScenario.faults(carrier);
    Plan { seed, carrier, faults, failure_model, wire: seed.is_multiple_of(5), ..RaftScenario.default_plan() }
}

/// Runs servers without the rules that `without` switches off, in worlds that `tune` makes hard for them,
/// until a checker fails. Returns its name.
fn caught(
    without: fn(&mut RuleSwitches),
    tune: fn(&mut Plan, &mut Cluster),
    first_seed: u64,
) -> &'static str {
    let mut rules = RuleSwitches::ALL;
    without(&mut rules);
    let found = (first_seed..first_seed + RUNS).find_map(|seed| {
        let violation = tuned(rules, tune, seed);
        // A lack of progress violates none of these rules.
        violation
            .filter(|violation| !violation.what.contains("after healing"))
            .map(|violation| (seed, violation))
    });
    let (seed, Violation { checker, what, .. }) =
        found.unwrap_or_else(|| panic!("nobody noticed in {RUNS} runs"));
    println!("seed {seed}: {checker}: {what}");
    checker
}

fn tuned(rules: RuleSwitches, tune: fn(&mut Plan, &mut Cluster), seed: u64) -> Option<Violation> {
    let mut plan = plan(seed);
    // The settings are drawn with all faults; then the plan is reduced to those that the rule is about.
    let mut cluster = Cluster::new(&plan, rules);
    tune(&mut plan, &mut cluster);
    run_service(&mut cluster, &plan, None).violation
}

fn often(percent: u32, longest_ms: u64) -> Severity {
    let (per_step, longest) = (Probability::percent(percent), Duration::from_millis(longest_ms));
    Severity { per_step, longest, crashed_max: 7, disks: false }
}

fn unchanged(_: &mut Plan, _: &mut Cluster) {}

fn with_unnoticed_losses(_: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
}

/// Servers crash often and briefly, and their disks are slow. So data that must be durable often is not.
fn with_short_crashes(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    plan.faults = [Fault::Crash, Fault::OneWay].into();
    plan.steps = 400;
    cluster.severity = Some(often(100, 30));
    let setting = &mut cluster.setting;
    (setting.slow_disks, setting.changes, setting.options.reads) = (true, false, Reads::Index);
    setting.options.election = Duration::from_millis(60);
    setting.options.heartbeat = Duration::from_millis(12);
}

/// Leaders change often and have replicated little of their logs.
fn with_short_leaderships(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    plan.faults = [Fault::Crash, Fault::OneWay, Fault::Partition, Fault::Break].into();
    plan.steps = 400;
    cluster.severity = Some(often(60, 150));
    let setting = &mut cluster.setting;
    (setting.changes, setting.appends, setting.counts) = (false, 100, 0);
    setting.options.election = Duration::from_millis(60);
    setting.options.heartbeat = Duration::from_millis(12);
    (setting.options.batch_bytes_max, setting.options.inflight_max) = (40, 1);
}

fn with_changes(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    plan.faults = [Fault::Crash, Fault::OneWay, Fault::Partition, Fault::Break].into();
    plan.steps = 400;
    cluster.severity = Some(often(40, 300));
    let setting = &mut cluster.setting;
    (setting.changes, setting.changes_percent, setting.appends, setting.counts) = (true, 40, 40, 20);
    setting.options.election = Duration::from_millis(100);
    setting.options.heartbeat = Duration::from_millis(20);
}

/// Leaders read under their leases, and sometimes messages between two servers are delayed.
fn with_leases(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    (plan.carrier, cluster.setting.carrier) = (Carrier::Stream, Carrier::Stream);
    plan.faults = [Fault::Stall].into();
    plan.steps = 400;
    cluster.severity = Some(often(100, 800));
    let setting = &mut cluster.setting;
    (setting.changes, setting.appends, setting.counts) = (false, 50, 50);
    setting.options.reads = Reads::Lease;
}

/// The same with clocks that differ much and leases that allow for it. The leader changes, so that some
/// leaders have slow clocks.
fn with_wild_clocks(plan: &mut Plan, cluster: &mut Cluster) {
    with_leases(plan, cluster);
    plan.faults = [Fault::OneWay, Fault::Partition].into();
    plan.steps = 800;
    cluster.severity = Some(often(30, 1_500));
    let setting = &mut cluster.setting;
    setting.options.election = Duration::from_millis(600);
    (setting.changes, setting.changes_percent, setting.appends, setting.counts) = (true, 10, 40, 50);
    setting.options.drift_permille = 400;
    setting.drifts = (0..7).map(|server| if server % 2 == 0 { 180_000 } else { -180_000 }).collect();
}

#[test]
fn the_correct_raft_keeps_its_guarantees() {
    for seed in 1..=SEEDS {
        let plan = plan(seed);
        let violation = RaftScenario.run(&plan, None).violation;
        assert_eq!(violation, None, "{}", replay_command("ovid", &RaftScenario, &plan));
    }
}

const SEEDS: u64 = 20;

#[test]
fn the_correct_raft_passes_the_runs_that_are_hard_for_variants() {
    for tune in [with_short_crashes, with_short_leaderships, with_changes, with_leases, with_wild_clocks] {
        for seed in 1..=5 {
            let violation = tuned(RuleSwitches::ALL, tune, seed);
            assert!(
                violation.as_ref().is_none_or(|it| it.what.contains("after healing")),
                "{seed}: {violation:?}"
            );
        }
    }
}

#[test]
fn committing_entries_of_earlier_terms_by_counting_is_caught() {
    let checker = caught(|rules| rules.commit_needs_current_term = false, with_short_leaderships, 237);
    assert!(["leader completeness", "same records"].contains(&checker), "{checker}");
}

#[test]
fn voting_for_a_candidate_with_an_older_log_is_caught() {
    assert_eq!(caught(|rules| rules.vote_checks_log = false, unchanged, 1), "leader completeness");
}

#[test]
fn voting_twice_in_a_term_is_caught() {
    assert_eq!(caught(|rules| rules.one_vote_a_term = false, unchanged, 1), "one leader a term");
}

#[test]
fn acknowledging_entries_before_they_are_on_the_disk_is_caught() {
    assert_eq!(caught(|rules| rules.acknowledge_after_sync = false, unchanged, 1), "durable");
}

#[test]
fn voting_before_the_vote_is_on_the_disk_is_caught() {
    assert_eq!(caught(|rules| rules.vote_after_sync = false, with_short_crashes, 140), "one leader a term");
}

#[test]
fn keeping_entries_that_conflict_with_the_leader_is_caught() {
    let checker = caught(|rules| rules.truncate_conflicts = false, unchanged, 1);
    assert!(["log matching", "durable", "leader completeness"].contains(&checker), "{checker}");
}

#[test]
fn changing_voters_in_one_step_is_caught() {
    let checker = caught(|rules| rules.joint_consensus = false, with_changes, 131);
    assert!(["one leader a term", "leader completeness", "durable"].contains(&checker), "{checker}");
}

#[test]
fn reading_without_confirmation_is_caught() {
    assert_eq!(caught(|rules| rules.reads_confirm = false, with_leases, 56), "linearizable");
}

#[test]
fn voting_during_a_lease_is_caught() {
    assert_eq!(caught(|rules| rules.votes_wait_for_leases = false, with_leases, 950), "linearizable");
}

#[test]
fn leases_that_allow_for_no_drift_of_clocks_are_caught() {
    assert_eq!(caught(|rules| rules.leases_allow_for_drift = false, with_wild_clocks, 60), "linearizable");
}

#[test]
fn taking_part_with_an_empty_disk_is_caught() {
    let checker = caught(|_| {}, with_unnoticed_losses, 100);
    assert!(
        ["leader completeness", "one leader a term", "durable", "same records"].contains(&checker),
        "{checker}"
    );
}

#[test]
fn taking_part_with_a_damaged_log_is_caught() {
    let checker = caught(|rules| rules.damage_is_repaired = false, unchanged, 150);
    assert!(["leader completeness", "one leader a term", "durable"].contains(&checker), "{checker}");
}

#[test]
fn accepting_repeated_proposals_as_new_ones_is_caught() {
    assert_eq!(caught(|rules| rules.sessions = false, unchanged, 1), "same records");
}

#[test]
fn a_disk_that_loses_synced_data_is_caught() {
    let checker = caught(|_| (), |_, cluster| cluster.forgetful_disks = true, 1);
    assert!(
        ["leader completeness", "one leader a term", "durable", "same records"].contains(&checker),
        "{checker}"
    );
}

/// The largest number of runs until a variant is caught. If that takes many, the test starts shortly before
/// the first seed that succeeds.
const RUNS: u64 = 1_000;
