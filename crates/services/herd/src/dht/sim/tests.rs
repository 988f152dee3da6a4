use ovid_sim::tiers;
use ovid_sim::{Plan, Scenario, replay_command, run_service};

use super::node::Flaw;
use super::{DhtScenario, Users};

#[test]
#[ignore = "slow, so a release runs it"]
fn each_checker_finds_a_node_that_breaks_its_rule() {
    let calm = Plan { servers: 6, steps: 120, faults: [].into(), ..DhtScenario.default_plan() };
    let found = |flaw| run_service(&mut Users::new(&calm, flaw), &calm, None).violation;
    assert_eq!(found(None), None);
    let flaws = [
        (Flaw::Misreads, "authentic"),
        (Flaw::Confuses, "authentic"),
        (Flaw::Clings, "authentic"),
        (Flaw::Keeps, "found"),
        (Flaw::Insists, "authentic"),
        (Flaw::Secretive, "listed"),
    ];
    let wrong = flaws.into_iter().filter_map(|(flaw, checker)| {
        let violation = found(Some(flaw));
        (violation.as_ref().map(|found| found.checker) != Some(checker)).then_some((flaw, checker, violation))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

#[test]
fn all_rules_hold_under_all_faults() {
    for (seed, wire) in tiers::sample([(101, false), (102, false), (103, true)]) {
        let plan = Plan { seed, wire, ..DhtScenario.default_plan() };
        assert_eq!(
            DhtScenario.run(&plan, None).violation,
            None,
            "{}",
            replay_command("ovid", &DhtScenario, &plan)
        );
    }
}
