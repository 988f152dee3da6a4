//! Crashes, the two failure models, restarts, pauses and deadlines.

use ovid::agent::{Peer, Session, Why};
use ovid::sim::{Carrier, CommandOutcome, FailureModel, World};

use crate::sim::probe::{Event, NOTHING, Probe, caught, command, events, wait, world};

const A: Peer = Peer(0);
const B: Peer = Peer(1);

#[test]
fn with_rst_all_neighbours_detect_a_crash_at_once() {
    let mut world = world(3, |_| ());
    wait(&mut world, 20);
    command(&mut world, 1, "throw 0 1 1");
    world.crash(B);
    world.crash(B);
    assert_eq!((world.is_alive(B), world.crashes_of(B)), (false, 1));
    for neighbour in [0, 2] {
        assert_eq!(events(&world, neighbour).last(), Some(&Event::Down(1, 1, Why::Broken)));
    }
    assert_eq!(world.command(B, Session(0), "ask"), CommandOutcome::Dead);
    wait(&mut world, 100);
    assert_eq!(caught(&world, 0, 1), NOTHING, "nothing comes after the end of the link");
    assert_eq!(events(&world, 0).len(), 4);
}

#[test]
fn with_send_only_a_sender_detects_a_crash() {
    let mut world = world(3, |settings| settings.failure_model = FailureModel::Send);
    wait(&mut world, 20);
    command(&mut world, 1, "throw 0 1 1");
    world.crash(B);
    wait(&mut world, 1_000);
    assert_eq!(caught(&world, 0, 1), [1], "messages sent before the crash arrive");
    assert_eq!(events(&world, 2).len(), 3, "nobody has noticed");
    command(&mut world, 0, "throw 1 5 2");
    wait(&mut world, 0);
    assert_eq!(events(&world, 0).last(), Some(&Event::Down(1, 1, Why::Broken)));
    assert_eq!(events(&world, 2).len(), 3, "only the sender has");

    world.restart(B, Probe::default());
    wait(&mut world, 20);
    assert_eq!(events(&world, 2)[3..], [Event::Down(1, 1, Why::Broken), Event::Up(1, 2)]);
    assert_eq!(events(&world, 0).last(), Some(&Event::Up(1, 2)));
    assert_eq!(events(&world, 1), [Event::Start, Event::Up(0, 2), Event::Up(2, 2)]);
    assert_eq!(caught(&world, 1, 0), NOTHING);
}

#[test]
fn a_reset_does_not_cross_a_partition() {
    let mut world = world(2, |_| ());
    wait(&mut world, 20);
    let partition = world.partition(&[A], &[B]);
    world.crash(B);
    wait(&mut world, 100);
    assert_eq!(events(&world, 0), [Event::Start, Event::Up(1, 1)]);
    for id in partition {
        world.heal(id);
    }
    assert_eq!(events(&world, 0).last(), Some(&Event::Down(1, 1, Why::Broken)));
}

#[test]
fn a_restarted_agent_has_no_state_and_another_seed() {
    let mut world = world(2, |_| ());
    wait(&mut world, 20);
    let before = world.seed_for(B);
    assert_ne!(before, world.seed_for(A));
    command(&mut world, 1, "wake 30");
    world.crash(B);
    assert_ne!(world.seed_for(B), before);
    world.restart(B, Probe::default());
    wait(&mut world, 100);
    assert_eq!(events(&world, 1), [Event::Start, Event::Up(0, 2)], "the old deadline was discarded");
}

#[test]
fn a_pause_holds_everything_up_and_loses_nothing() {
    let mut world = world(2, |_| ());
    wait(&mut world, 20);
    command(&mut world, 1, "wake 10");
    command(&mut world, 0, "throw 1 0 1");
    world.pause(B);
    command(&mut world, 0, "throw 1 1 2");
    assert_eq!(world.command(B, Session(0), "throw 0 9 1"), CommandOutcome::Later);
    wait(&mut world, 1_000);
    assert_eq!((events(&world, 1).len(), world.is_paused(B)), (2, true));
    world.resume(B);
    wait(&mut world, 10);
    assert_eq!((caught(&world, 1, 0), caught(&world, 0, 1)), (vec![0, 1, 2], vec![9]));
    assert_eq!(events(&world, 1).iter().filter(|&event| *event == Event::Timeout).count(), 1);
}

#[test]
fn a_paused_agent_learns_of_a_break_before_the_next_epoch() {
    let mut world = world(2, |_| ());
    wait(&mut world, 20);
    world.pause(B);
    command(&mut world, 0, "throw 1 1 1");
    world.break_link(A, B);
    wait(&mut world, 100);
    assert!(world.links_of(A).all(|link| !link.up), "nobody answers at the other end");
    world.resume(B);
    wait(&mut world, 100);
    assert_eq!(events(&world, 1)[2..], [Event::Down(0, 1, Why::Broken), Event::Up(0, 2)]);
}

#[test]
fn a_crash_drops_the_events_that_waited_for_a_paused_agent() {
    let mut world = world(2, |settings| settings.carrier = Carrier::Datagram);
    wait(&mut world, 20);
    world.pause(B);
    command(&mut world, 0, "throw 1 1 1");
    command(&mut world, 1, "throw 0 2 1");
    wait(&mut world, 20);
    world.crash(B);
    world.restart(B, Probe::default());
    assert!(!world.is_paused(B));
    wait(&mut world, 20);
    assert_eq!((events(&world, 1), caught(&world, 0, 1)), (vec![Event::Start], vec![]));
}

#[test]
fn deadlines_come_in_time_and_may_be_moved() {
    let mut world = world(1, |_| ());
    let times = |world: &World<Probe>| {
        let event = &world.agent(A).expect("alive").log;
        event
            .iter()
            .filter(|(_, event)| *event == Event::Timeout)
            .map(|(at, _)| at / 1_000_000)
            .collect::<Vec<_>>()
    };
    command(&mut world, 0, "wake 50");
    command(&mut world, 0, "wake 20");
    wait(&mut world, 30);
    command(&mut world, 0, "wake 10");
    command(&mut world, 0, "wake 100");
    wait(&mut world, 200);
    assert_eq!(times(&world), [20, 130]);
}

#[test]
fn an_agent_that_never_stops_requesting_timeouts_breaks_a_rule() {
    let mut world = world(1, |_| ());
    world.crash(A);
    world.restart(A, Probe { impatient: true, ..Probe::default() });
    command(&mut world, 0, "wake 5");
    wait(&mut world, 10);
    assert_eq!(world.wrong().map(|wrong| wrong.law), Some("deadline"));
}

#[test]
#[should_panic(expected = "has not crashed")]
fn a_running_agent_cannot_be_restarted() {
    world(1, |_| ()).restart(A, Probe::default());
}
