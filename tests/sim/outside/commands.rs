//! Tests external commands that agents run on simulated hosts.

use std::time::Duration;

use ovid::agent::{
    Agent, CommandExit, CommandResult, Done, HostCommand, Input, NoMessage, Outbox, Peer, Work,
};
use ovid::sim::{Carrier, Settings, World};
use ovid::time::Time;

/// Runs two commands at startup, and records the results.
#[derive(Default)]
struct Operator(Vec<(Time, u64, Done)>);

impl Agent for Operator {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                out.compute(1, Work::Run(HostCommand::new(["check", "slow"])));
                out.compute(2, Work::Run(HostCommand::new(["check", "web"])));
            }
            Input::Computed { token, done } => self.0.push((now, token, done)),
            _ => {}
        }
    }
}

#[test]
fn the_test_controls_the_results_of_commands() {
    let mut world = World::new(Settings::new(1, Carrier::Stream));
    let (one, other) = (world.add(Operator::default()), world.add(Operator::default()));
    world.run_commands_by(|host, command| match &*command.words[1] {
        "slow" => CommandResult { exit: CommandExit::TimedOut, ..CommandResult::exited(0, "") },
        _ if host == Peer(0) => CommandResult::exited(2, "down"),
        _ => CommandResult::exited(0, ""),
    });
    world.run_until(Time::since_start(Duration::from_secs(1)));
    let results = |world: &World<Operator>, host| world.agent(host).expect("it runs").0.clone();
    let [(_, 2, web)] = &results(&world, one)[..] else { panic!("only the fast command has ended") };
    assert_eq!(*web, Done::Ran(CommandResult::exited(2, "down")));
    assert_eq!(results(&world, other)[0].2, Done::Ran(CommandResult::exited(0, "")));

    world.crash(other);
    world.run_until(Time::since_start(Duration::from_secs(60)));
    let [_, (at, 1, Done::Ran(slow))] = &results(&world, one)[..] else { panic!("both have ended") };
    assert_eq!((at.since(Time::ZERO), slow.exit), (Duration::from_secs(30), CommandExit::TimedOut));
}
