//! Simulates the correct Raft, and variants that each omit one safety rule. The variants prove that the
//! checkers can fail and that each rule is needed.

use std::time::Duration;

use ovid_agent::rng::Probability;
use ovid_sim::tiers;
use ovid_sim::{
    Carrier, FailureModel, Fault, Plan, Scenario, Severity, Violation, replay_command, run_service,
};

use super::{Cluster, RaftScenario, run_service_with_rollbacks};
use crate::raft::{Reads, RuleSwitches};

fn plan(seed: u64) -> Plan {
    let carrier = if seed.is_multiple_of(3) { Carrier::Datagram } else { Carrier::Stream };
    let failure_model = if seed.is_multiple_of(2) { FailureModel::Rst } else { FailureModel::Send };
    let faults = RaftScenario.faults(carrier);
    Plan { seed, carrier, faults, failure_model, wire: seed.is_multiple_of(5), ..RaftScenario.default_plan() }
}

/// Tries one seed after another until a checker fails, and returns that checker's name. `without` disables
/// safety rules, and `tune` adjusts the faults to expose the resulting bug.
fn caught(
    without: fn(&mut RuleSwitches),
    tune: fn(&mut Plan, &mut Cluster),
    first_seed: u64,
) -> &'static str {
    let mut rules = RuleSwitches::ALL;
    without(&mut rules);
    let found = (first_seed..first_seed + RUNS).find_map(|seed| {
        let violation = tuned(rules, tune, seed);
        // Ignore liveness failures, because the disabled rules are safety rules and should cause a safety
        // violation.
        violation
            .filter(|violation| !violation.what.contains("after healing"))
            .map(|violation| (seed, violation))
    });
    let (seed, Violation { checker, what, .. }) =
        found.unwrap_or_else(|| panic!("no checker failed in {RUNS} runs"));
    println!("seed {seed}: {checker}: {what}");
    checker
}

fn tuned(rules: RuleSwitches, tune: fn(&mut Plan, &mut Cluster), seed: u64) -> Option<Violation> {
    let mut plan = plan(seed);
    // Choose the cluster's parameters with all faults enabled. Only then narrow the plan to the faults that
    // matter for the disabled rule.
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

/// Frequent short crashes with slow disks, so that crashes often lose unsynced writes.
fn with_short_crashes(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    plan.faults = [Fault::Crash, Fault::OneWay].into();
    plan.steps = 400;
    cluster.severity = Some(often(100, 30));
    let parameters = &mut cluster.parameters;
    (parameters.slow_disks, parameters.changes, parameters.options.reads) = (true, false, Reads::Index);
    parameters.options.election = Duration::from_millis(60);
    parameters.options.heartbeat = Duration::from_millis(12);
}

/// Frequent leader changes with slow replication, so that leaders leave entries partly replicated.
fn with_short_leaderships(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    plan.faults = [Fault::Crash, Fault::OneWay, Fault::Partition, Fault::Break].into();
    plan.steps = 400;
    cluster.severity = Some(often(60, 150));
    let parameters = &mut cluster.parameters;
    (parameters.changes, parameters.appends, parameters.counts) = (false, 100, 0);
    parameters.options.election = Duration::from_millis(60);
    parameters.options.heartbeat = Duration::from_millis(12);
    (parameters.options.batch_bytes_max, parameters.options.inflight_max) = (40, 1);
}

fn with_changes(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    plan.faults = [Fault::Crash, Fault::OneWay, Fault::Partition, Fault::Break].into();
    plan.steps = 400;
    cluster.severity = Some(often(40, 300));
    let parameters = &mut cluster.parameters;
    (parameters.changes, parameters.changes_percent, parameters.appends, parameters.counts) =
        (true, 40, 40, 20);
    parameters.options.election = Duration::from_millis(100);
    parameters.options.heartbeat = Duration::from_millis(20);
}

/// Lease reads, with occasional stalls of the link between two servers.
fn with_leases(plan: &mut Plan, cluster: &mut Cluster) {
    cluster.checks_identity = false;
    (plan.carrier, cluster.parameters.carrier) = (Carrier::Stream, Carrier::Stream);
    plan.faults = [Fault::Stall].into();
    plan.steps = 400;
    cluster.severity = Some(often(100, 800));
    let parameters = &mut cluster.parameters;
    (parameters.changes, parameters.appends, parameters.counts) = (false, 50, 50);
    parameters.options.reads = Reads::Lease;
}

/// Like `with_leases`, but with a large clock drift, and with leases that are shortened accordingly.
/// Leadership moves around, so that some leaders have slow clocks.
fn with_large_drift(plan: &mut Plan, cluster: &mut Cluster) {
    with_leases(plan, cluster);
    plan.faults = [Fault::OneWay, Fault::Partition].into();
    plan.steps = 800;
    cluster.severity = Some(often(30, 1_500));
    let parameters = &mut cluster.parameters;
    parameters.options.election = Duration::from_millis(600);
    (parameters.changes, parameters.changes_percent, parameters.appends, parameters.counts) =
        (true, 10, 40, 50);
    parameters.options.drift_permille = 400;
    parameters.drifts = (0..7).map(|server| if server % 2 == 0 { 180_000 } else { -180_000 }).collect();
}

#[test]
fn the_correct_raft_keeps_its_guarantees() {
    for seed in 1..=tiers::size(3, SEEDS) {
        let plan = plan(seed);
        let violation = RaftScenario.run(&plan, None).violation;
        assert_eq!(violation, None, "{}", replay_command("ovid", &RaftScenario, &plan));
    }
}

const SEEDS: u64 = 20;

#[test]
fn forks_after_rollbacks_are_reported_and_unnoticed_ones_are_caught() {
    let run = |seed, checks_forks| {
        let plan = Plan { faults: [Fault::Damage, Fault::Partition].into(), servers: 3, ..plan(seed) };
        let mut cluster = Cluster { checks_forks, ..Cluster::new(&plan, RuleSwitches::ALL) };
        run_service_with_rollbacks(&mut cluster, &plan, None).violation
    };
    let seeds = (1..RUNS).filter(|seed| seed % 4 >= 2);
    for seed in seeds.clone().take(tiers::size(2, 20)) {
        assert_eq!(run(seed, true), None, "seed {seed}");
    }
    let caught = seeds.filter_map(|seed| Some((seed, run(seed, false)?)));
    let caught: Vec<_> =
        caught.filter(|(_, it)| it.checker == "safe or reported").take(tiers::size(1, 3)).collect();
    println!("{caught:#?}");
    assert_eq!(caught.len(), tiers::size(1, 3));
}

#[test]
fn the_correct_raft_passes_the_runs_that_expose_the_variants() {
    for tune in [with_short_crashes, with_short_leaderships, with_changes, with_leases, with_large_drift] {
        for seed in tiers::sample(1..=5) {
            let violation = tuned(RuleSwitches::ALL, tune, seed);
            assert!(
                violation.as_ref().is_none_or(|it| it.what.contains("after healing")),
                "{seed}: {violation:?}"
            );
        }
    }
}

#[test]
fn committing_entries_of_earlier_terms_by_counting_replicas_is_caught() {
    let checker = caught(|rules| rules.commit_needs_current_term = false, with_short_leaderships, 1024);
    assert!(["leader completeness", "same records"].contains(&checker), "{checker}");
}

#[test]
fn voting_for_a_candidate_with_an_older_log_is_caught() {
    assert_eq!(caught(|rules| rules.vote_checks_log = false, unchanged, 1), "leader completeness");
}

#[test]
fn voting_twice_in_a_term_is_caught() {
    // With random terms, two candidates almost never compete for the same one.
    let with_consecutive_terms = |_: &mut Plan, cluster: &mut Cluster| cluster.checks_forks = false;
    assert_eq!(caught(|rules| rules.one_vote_a_term = false, with_consecutive_terms, 1), "one leader a term");
}

#[test]
fn acknowledging_entries_before_they_are_on_the_disk_is_caught() {
    assert_eq!(caught(|rules| rules.acknowledge_after_sync = false, unchanged, 1), "durable");
}

#[test]
fn voting_before_the_vote_is_on_the_disk_is_caught() {
    assert_eq!(caught(|rules| rules.vote_after_sync = false, with_short_crashes, 226), "one leader a term");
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
fn leases_that_ignore_clock_drift_are_caught() {
    assert_eq!(caught(|rules| rules.leases_allow_for_drift = false, with_large_drift, 254), "linearizable");
}

#[test]
fn participating_with_an_empty_disk_is_caught() {
    let checker = caught(|_| {}, with_unnoticed_losses, 172);
    assert!(
        ["leader completeness", "one leader a term", "durable", "same records"].contains(&checker),
        "{checker}"
    );
}

#[test]
fn participating_with_a_damaged_log_is_caught() {
    let checker = caught(|rules| rules.damage_is_repaired = false, unchanged, 150);
    assert!(["leader completeness", "one leader a term", "durable"].contains(&checker), "{checker}");
}

#[test]
fn accepting_repeated_proposals_as_new_ones_is_caught() {
    assert_eq!(caught(|rules| rules.sessions = false, unchanged, 1), "same records");
}

#[test]
fn a_disk_that_loses_synced_data_is_caught() {
    let checker = caught(|_| (), |_, cluster| cluster.forgetful_disks = true, 76);
    assert!(
        ["leader completeness", "one leader a term", "durable", "same records"].contains(&checker),
        "{checker}"
    );
}

/// The maximum number of seeds to try for one variant. If a bug is rare, its test starts just before the
/// first seed that exposes it.
const RUNS: u64 = 1_000;
