use std::time::Duration;

use ovid_agent::time::Time;
use ovid_sim::{FailureModel, Fault, Plan, Scenario, Service, Settings, World, replay_command, run_service};

use super::OverlayScenario;
use super::flaw::Flaw;
use super::member::Member;
use super::service::{DISTANCE, Overlay};

#[test]
fn each_checker_finds_a_server_that_breaks_its_rule() {
    let calm = Plan {
        servers: 16,
        steps: 60,
        faults: [Fault::Break, Fault::Crash].into(),
        ..OverlayScenario::default().default_plan()
    };
    let found = |flaw| run_service(&mut Overlay::new(&calm, Duration::ZERO, flaw), &calm, None).violation;
    assert_eq!(found(None), None);
    let flaws = [
        (Flaw::ActiveViewTooLarge, "views"),
        (Flaw::PassiveViewTooLarge, "views"),
        (Flaw::SelfInActiveView, "views"),
        (Flaw::DuplicateNeighbour, "views"),
        (Flaw::OverlappingViews, "views"),
        (Flaw::MissingNeighbourUp, "layer"),
        (Flaw::DuplicateNeighbourUp, "layer"),
        (Flaw::NeighbourWithoutLink, "layer"),
        (Flaw::DuplicateDelivery, "order"),
        (Flaw::ReorderedDelivery, "order"),
        (Flaw::SkippedDelivery, "order"),
        (Flaw::NeverDisconnects, "links"),
        (Flaw::ActiveViewTooSmall, "degrees"),
        (Flaw::SameParityOnly, "connected"),
        (Flaw::NoBroadcasts, "reach"),
        (Flaw::WrongServerNumber, "alive"),
    ];
    let wrong = flaws.into_iter().filter_map(|(flaw, checker)| {
        let violation = found(Some(flaw));
        (violation.as_ref().map(|found| found.checker) != Some(checker)).then_some((flaw, checker, violation))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), []);
}

/// The mean extra latency of the links between neighbours after one minute, in microseconds. The extra
/// latency of each pair of servers is drawn from `DISTANCE`.
fn link_cost_us(optimise_period: Duration) -> u128 {
    let plan = Plan { servers: 40, faults: [].into(), ..OverlayScenario::default().default_plan() };
    let mut overlay = Overlay::new(&plan, optimise_period, None);
    let mut world = World::new(Settings { distance: Some(DISTANCE), ..overlay.settings(&plan) });
    overlay.build(&mut world, &plan);
    world.run_until(Time::since_start(Duration::from_secs(60)));
    let active = |peer| world.agent(peer).map_or_default(Member::active);
    let links = world.peers().flat_map(|peer| active(peer).into_iter().map(move |other| (peer, other)));
    let costs: Vec<u128> =
        links.map(|(one, other)| world.settings().distance(one, other).as_micros()).collect();
    assert!(costs.len() >= 195, "{} of 200 active view slots are filled", costs.len());
    costs.iter().sum::<u128>() / costs.len() as u128
}

// The X-BOT paper, Section 5: the effect of replacing slow links with faster ones.
#[test]
#[ignore = "slow, so a release runs it"]
fn optimisation_lowers_latency_without_losing_links() {
    let (left_alone, optimised) = (link_cost_us(Duration::ZERO), link_cost_us(Duration::from_secs(1)));
    assert!(
        (17_000..23_000).contains(&left_alone),
        "{left_alone}: the mean for a random pair of servers is 20 ms"
    );
    assert!(optimised * 2 < left_alone, "{optimised} instead of {left_alone}");
}

#[test]
fn all_rules_hold_while_links_are_optimised_under_faults() {
    let scenario = OverlayScenario { optimise_period: Duration::from_millis(500) };
    for (seed, failure_model) in
        ovid_sim::tiers::sample([(201, FailureModel::Rst), (202, FailureModel::Send)])
    {
        let plan = Plan { seed, failure_model, ..scenario.default_plan() };
        assert_eq!(scenario.run(&plan, None).violation, None, "{}", replay_command("ovid", &scenario, &plan));
    }
}
