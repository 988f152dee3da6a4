use std::collections::BTreeSet;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Port, Session, Text};
use ovid_sim::stepping::*;
use ovid_sim::{Carrier, FailureModel, Outcome, Plan, Scenario, Settings, World, run_safely};
use ovid_trace::{Event, What};

use super::scenarios;

fn run(name: &str, carrier: Carrier, edits: &[(u64, Edit)]) -> SteppedRun {
    let known = scenarios();
    let scenario = known.iter().find(|scenario| scenario.name() == name).expect("a built-in scenario");
    let plan = plan(carrier);
    step_through(&**scenario, &plan, &edits.iter().copied().collect())
}

fn plan(carrier: Carrier) -> Plan {
    let (faults, failure_model) = (BTreeSet::new(), FailureModel::Rst);
    Plan { servers: 3, seed: 1, faults, steps: 5, carrier, failure_model, wire: false }
}

/// The indexes of a message's send, receive and drop events.
fn of_message(run: &SteppedRun, id: u64) -> Vec<usize> {
    let is_it = |event: &Event| match &event.what {
        What::Send { id: other, .. } | What::Receive { id: other, .. } | What::Drop { id: other, .. } => {
            *other == Some(id)
        }
        _ => false,
    };
    (0..run.events.len()).filter(|&event| is_it(&run.events[event])).collect()
}

/// Picks a message in the middle of the run. Returns its ID and the indexes of its send and receive events.
fn some_message(run: &SteppedRun) -> (u64, usize, usize) {
    let messages = &run.steps.as_ref().expect("a world of agents").messages;
    let id = messages[messages.len() / 3];
    let events = of_message(run, id);
    (id, events[0], events[1])
}

#[test]
fn recording_steps_changes_nothing_about_a_run() {
    for scenario in scenarios() {
        let plan = Plan { steps: ovid_sim::tiers::size(5, 20), ..scenario.default_plan() };
        let unwatched = run_safely(&*scenario, &plan, None);
        let stepped = step_through(&*scenario, &plan, &Edits::new());
        assert_eq!(stepped.outcome, unwatched, "{}", scenario.name());
        assert!(!stepped.events.is_empty());
    }
}

#[test]
fn a_dropped_message_does_not_arrive_and_earlier_events_are_unchanged() {
    for carrier in [Carrier::Datagram, Carrier::Stream] {
        let before = run("paxos", carrier, &[]);
        let (id, _, arrival) = some_message(&before);
        let after = run("paxos", carrier, &[(id, Edit::Drop)]);
        assert_eq!(before.events[..arrival], after.events[..arrival], "{carrier:?}");
        assert_eq!(of_message(&after, id)[1], arrival);
        assert!(matches!(after.events[arrival].what, What::Drop { .. }), "{:?}", after.events[arrival]);
        let steps = after.steps.as_ref().expect("steps");
        assert_eq!(steps.edited, [id].into());
        // A stream loses nothing while it is up, so dropping a message must break the link.
        let is_down = matches!(after.events[arrival + 1].what, What::Down { .. } | What::Drop { .. });
        assert_eq!(is_down, carrier == Carrier::Stream, "{:?}", after.events[arrival + 1]);
        assert_eq!(after.outcome.violation, None);

        let again = run("paxos", carrier, &[(id, Edit::Drop)]);
        assert_eq!(
            (&again.events, &again.steps),
            (&after.events, &after.steps),
            "the same edits must give the same run"
        );
    }
}

#[test]
fn a_delayed_message_arrives_later_by_exactly_the_delay() {
    for carrier in [Carrier::Datagram, Carrier::Stream] {
        let before = run("paxos", carrier, &[]);
        let (id, _, arrival) = some_message(&before);
        let delay = Duration::from_millis(30);
        let after = run("paxos", carrier, &[(id, Edit::Delay(delay))]);
        assert_eq!(before.events[..arrival], after.events[..arrival], "{carrier:?}");
        let late = of_message(&after, id)[1];
        let late_ns = after.events[late].at_ns - before.events[arrival].at_ns;
        assert_eq!(u128::from(late_ns), delay.as_nanos(), "{carrier:?}");
        assert_eq!(after.outcome.violation, None);
    }
}

#[test]
fn editing_a_message_causes_no_violation() {
    for (name, carrier, fates) in [
        ("paxos", Carrier::Datagram, &[Edit::Drop, Edit::Delay(LONGEST)][..]),
        ("paxos", Carrier::Stream, &[Edit::Drop, Edit::Delay(LONGEST)]),
        ("bayou", Carrier::Datagram, &[Edit::Drop, Edit::Delay(LONGEST)]),
        ("commit", Carrier::Stream, &[Edit::Delay(LONGEST)]),
        ("chain", Carrier::Stream, &[Edit::Delay(LONGEST)]),
    ] {
        let messages = run(name, carrier, &[]).steps.expect("steps").messages;
        for &id in messages.iter().step_by(5) {
            for &fate in fates {
                let violation = run(name, carrier, &[(id, fate)]).outcome.violation;
                assert_eq!(violation, None, "{name}: {fate:?} of message {id}");
            }
        }
    }
}

const LONGEST: Duration = Duration::from_secs(1);

#[test]
fn an_edit_of_an_unknown_message_has_no_effect() {
    let (before, after) =
        (run("paxos", Carrier::Datagram, &[]), run("paxos", Carrier::Datagram, &[(1_000_000, Edit::Drop)]));
    assert_eq!(before.events, after.events);
    assert!(after.steps.expect("steps").edited.is_empty());
}

#[test]
fn each_state_is_recorded_with_the_input_that_changed_it() {
    for name in ["paxos", "bayou", "kvs", "gossip"] {
        let run = run(name, Carrier::Datagram, &[]);
        let steps = run.steps.expect("steps");
        assert!(!steps.states.is_empty(), "{name}");
        for StateChange { event, server, state } in &steps.states {
            assert!(steps.inputs.contains(event), "{name}: {event}");
            assert_eq!(run.events[*event].server, *server, "{name}");
            assert!(!state.is_empty(), "{name}: the state is empty although no server crashed");
        }
    }
}

/// An agent that panics on its second message.
#[derive(Default)]
struct Fragile(u32);

impl Agent for Fragile {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
        match input {
            Input::Commands { commands } => commands.obey(out, |line, out| {
                out.send("others", Text(line.to_owned()));
                None
            }),
            Input::Message { .. } => {
                self.0 += 1;
                assert!(self.0 < 2, "this was too much");
            }
            _ => {}
        }
    }

    fn visible_state(&self) -> Vec<(&'static str, String)> {
        vec![("messages", self.0.to_string())]
    }
}

struct FragileScenario;

impl Scenario for FragileScenario {
    fn name(&self) -> &'static str {
        "fragile"
    }

    fn about(&self) -> &'static str {
        "an agent that panics"
    }

    fn run(&self, plan: &Plan, trace: Option<&mut Vec<Event>>) -> Outcome {
        let mut world = World::new(Settings::of(plan));
        world.start_trace();
        let peers = [Fragile::default(), Fragile::default()].map(|agent| world.add(agent));
        world.mesh("others", Port(1));
        for line in ["one", "two"] {
            world.run_until(world.now() + Duration::from_secs(1));
            world.command(peers[0], Session(0), line);
        }
        world.run_until(world.now() + Duration::from_secs(1));
        if let Some(trace) = trace {
            *trace = world.take_trace();
        }
        Outcome { figures: world.figures(), violation: None }
    }
}

#[test]
fn a_run_that_ends_by_a_panic_keeps_its_steps() {
    let plan = plan(Carrier::Datagram);
    let run = step_through(&FragileScenario, &plan, &Edits::new());
    assert_eq!(run.outcome.violation.map(|violation| violation.checker), Some("panic"));
    let last = run.events.last().expect("events");
    assert!(matches!(&last.what, What::Receive { text, .. } if text.contains("two")), "{last:?}");
    let steps = run.steps.expect("steps");
    assert_eq!(steps.states.last().map(|change| &*change.state[0].1), Some("1"));

    // Dropping the second message avoids the panic.
    let second = steps.messages[1];
    let run = step_through(&FragileScenario, &plan, &[(second, Edit::Drop)].into());
    assert_eq!(run.outcome.violation, None);
}
