use ovid_sim::tiers;
use ovid_sim::{replay_command, run_safely};

use super::*;

const CRASHES: [Fault; 2] = [Fault::Crash, Fault::Torn];
const ALL: [Fault; 4] = [Fault::Stall, Fault::Pause, Fault::Crash, Fault::Torn];

fn plan(seed: u64, faults: &[Fault]) -> Plan {
    let faults = faults.iter().copied().collect();
    Plan { seed, faults, wire: seed.is_multiple_of(2), ..CommitScenario.default_plan() }
}

#[test]
fn servers_agree_despite_crashes() {
    let seeds = std::env::var("SEEDS").map_or(tiers::size(2, 20), |seeds| seeds.parse().expect("a number"));
    for (seed, faults) in (0..seeds).flat_map(|seed| [&[][..], &CRASHES, &ALL].map(|faults| (seed, faults))) {
        let plan = plan(seed, faults);
        let replay = replay_command("ovid", &CommitScenario, &plan);
        assert_eq!(run_safely(&CommitScenario, &plan, None).violation, None, "replay with: {replay}");
    }
}

#[test]
fn a_pause_right_after_the_first_start_does_not_split_the_group() {
    let plan = Plan { servers: 2, steps: 10, ..plan(553, &[Fault::Pause]) };
    assert_eq!(run_safely(&CommitScenario, &plan, None).violation, None);
}

/// The checkers that report a violation with any of the first 30 seeds.
fn found(flaw: Option<Flaw>, faults: &[Fault]) -> impl Iterator<Item = &'static str> {
    let of = move |seed| {
        let plan = plan(seed, faults);
        run_service(&mut Playlists::new(&plan, flaw), &plan, None).violation
    };
    (0..30).filter_map(of).map(|violation| violation.checker)
}

#[test]
fn each_injected_bug_is_detected() {
    for (flaw, faults, checker) in [
        (Flaw::IgnoresNo, &[][..], "atomic"),
        (Flaw::TwoPhases, &CRASHES, "atomic"),
        (Flaw::NoTakeover, &CRASHES, "blocking"),
        (Flaw::RecoversAlone, &CRASHES, "atomic"),
        (Flaw::NoLog, &CRASHES, "atomic"),
    ] {
        assert!(found(Some(flaw), faults).any(|found| found == checker), "{flaw:?}");
    }
}
