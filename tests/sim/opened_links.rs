//! Tests links that agents open and close, and one-shot messages, which need no link.

use ovid::agent::{Peer, Session, Why};
use ovid::sim::{Carrier, FailureModel, World};

use crate::sim::probe::{Event, NOTHING, Probe, apart, caught, command, events, ms, wait};

const A: Peer = Peer(0);
const B: Peer = Peer(1);

/// Two agents with a link that the first has opened.
fn opened() -> World<Probe> {
    let mut world = apart(2, |_| ());
    command(&mut world, 0, "link 1");
    wait(&mut world, 10);
    world
}

fn links(world: &World<Probe>) -> usize {
    world.peers().map(|peer| world.links_of(peer).count()).sum()
}

#[test]
fn a_requested_link_comes_up_at_both_ends_once() {
    let mut world = apart(2, |_| ());
    command(&mut world, 0, "link 1");
    wait(&mut world, 5);
    command(&mut world, 1, "link 0");
    command(&mut world, 0, "link 1");
    wait(&mut world, 5);
    command(&mut world, 0, "link 1");
    command(&mut world, 0, "throw 1 0 2");
    command(&mut world, 1, "throw 0 0 1");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0), [Event::Start, Event::Up(1, 1), Event::Ball(1, 0)]);
    assert_eq!(events(&world, 1), [Event::Start, Event::Up(0, 1), Event::Ball(0, 0), Event::Ball(0, 1)]);
}

#[test]
fn messages_sent_before_a_link_is_closed_arrive_and_none_come_back() {
    let mut world = opened();
    command(&mut world, 1, "throw 0 7 1");
    wait(&mut world, 1);
    command(&mut world, 0, "throw 1 0 3");
    command(&mut world, 0, "unlink 1");
    command(&mut world, 0, "throw 1 3 1");
    wait(&mut world, 0);
    assert_eq!(
        events(&world, 0)[2..],
        [Event::Down(1, 1, Why::Closed)],
        "the closing side is notified immediately"
    );
    command(&mut world, 1, "throw 0 8 1");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0)[2..], [Event::Down(1, 1, Why::Closed)]);
    let balls = [0, 1, 2].map(|ball| Event::Ball(0, ball));
    assert_eq!(events(&world, 1)[2..5], balls);
    assert_eq!(events(&world, 1)[5..], [Event::Down(0, 1, Why::Closed)]);
    assert_eq!(links(&world), 0);
}

#[test]
fn the_end_of_a_link_is_delayed_like_its_messages() {
    let mut world = opened();
    command(&mut world, 0, "unlink 1");
    wait(&mut world, 4);
    assert_eq!(events(&world, 1).len(), 2);
    wait(&mut world, 1);
    assert_eq!(events(&world, 1)[2..], [Event::Down(0, 1, Why::Closed)]);

    for hold in ["partition", "pause", "stall"] {
        let mut world = opened();
        let mut partitions = Vec::new();
        match hold {
            "partition" => partitions.extend(world.partition(&[A], &[B])),
            "pause" => world.pause(B),
            _ => assert!(world.stall(A, B, ms(100))),
        }
        command(&mut world, 0, "throw 1 5 1");
        command(&mut world, 0, "unlink 1");
        wait(&mut world, 99);
        assert_eq!(events(&world, 1).len(), 2, "{hold}");
        for id in partitions {
            world.heal(id);
        }
        world.resume(B);
        wait(&mut world, 1);
        assert_eq!(events(&world, 1)[2..], [Event::Ball(0, 5), Event::Down(0, 1, Why::Closed)], "{hold}");
        assert_eq!(links(&world), 0);
    }
}

#[test]
fn a_link_requested_while_the_last_one_ends_follows_it() {
    let mut world = opened();
    command(&mut world, 0, "throw 1 5 1");
    command(&mut world, 0, "again 1");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0)[2..], [Event::Down(1, 1, Why::Closed), Event::Up(1, 2)]);
    assert_eq!(events(&world, 1)[2..], [Event::Ball(0, 5), Event::Down(0, 1, Why::Closed), Event::Up(0, 2)]);
    // Both agents close the link, and one requests it again.
    command(&mut world, 0, "unlink 1");
    command(&mut world, 1, "again 0");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0)[4..], [Event::Down(1, 2, Why::Closed), Event::Up(1, 3)]);
    assert_eq!(events(&world, 1)[5..], [Event::Down(0, 2, Why::Closed), Event::Up(0, 3)]);
}

#[test]
fn a_link_that_is_closed_before_it_comes_up_causes_no_events() {
    let mut world = apart(2, |_| ());
    command(&mut world, 0, "link 1");
    command(&mut world, 0, "unlink 1");
    wait(&mut world, 5);
    assert_eq!(links(&world), 0);
    // The link does come up if the other agent has requested it too.
    command(&mut world, 0, "link 1");
    command(&mut world, 1, "link 0");
    command(&mut world, 0, "unlink 1");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0), [Event::Start, Event::Up(1, 1)]);
    command(&mut world, 0, "again 1");
    command(&mut world, 0, "unlink 1");
    wait(&mut world, 100);
    assert_eq!(events(&world, 1), [Event::Start, Event::Up(0, 1), Event::Down(0, 1, Why::Closed)]);
    assert_eq!(links(&world), 0);
}

#[test]
fn crashed_and_unknown_agents_are_unreachable() {
    let mut world = opened();
    world.crash(B);
    assert_eq!(events(&world, 0)[2..], [Event::Down(1, 1, Why::Broken)]);
    wait(&mut world, 100);
    assert_eq!(links(&world), 0, "it does not come back by itself");
    command(&mut world, 0, "link 1");
    wait(&mut world, 9);
    assert_eq!(events(&world, 0).len(), 3);
    wait(&mut world, 1);
    assert_eq!(events(&world, 0)[3..], [Event::Down(1, 2, Why::Unreachable)]);
    command(&mut world, 0, "link 0");
    command(&mut world, 0, "link 99");
    command(&mut world, 0, "unlink 99");
    wait(&mut world, 0);
    let unreachable = |peer, epoch| Event::Down(peer, epoch, Why::Unreachable);
    assert_eq!(events(&world, 0)[4..], [unreachable(0, 3), unreachable(99, 4)]);
    assert_eq!(links(&world), 0);

    // The peer crashes while the connection is being set up. On the second attempt, it restarts in time.
    world.restart(B, Probe::default());
    command(&mut world, 0, "link 1");
    wait(&mut world, 5);
    world.crash(B);
    wait(&mut world, 5);
    assert_eq!(events(&world, 0).last(), Some(&unreachable(1, 5)));
    command(&mut world, 0, "link 1");
    world.restart(B, Probe::default());
    wait(&mut world, 10);
    assert_eq!(events(&world, 0).last(), Some(&Event::Up(1, 6)));
}

#[test]
fn a_crash_while_connecting_leaves_no_link() {
    let mut world = apart(2, |_| ());
    command(&mut world, 0, "link 1");
    wait(&mut world, 5);
    world.crash(A);
    world.restart(A, Probe::default());
    wait(&mut world, 100);
    assert_eq!((events(&world, 0), events(&world, 1)), (vec![Event::Start], vec![Event::Start]));
    assert_eq!(links(&world), 0);
    // After a restart, an agent is not told how an earlier link ended.
    command(&mut world, 0, "link 1");
    wait(&mut world, 10);
    command(&mut world, 0, "unlink 1");
    world.crash(A);
    world.restart(A, Probe::default());
    wait(&mut world, 100);
    assert_eq!(events(&world, 0), [Event::Start]);
    assert_eq!(events(&world, 1)[2..], [Event::Down(0, 1, Why::Broken)], "a reset overtakes the end");
    assert_eq!(links(&world), 0);
}

#[test]
fn with_send_the_end_of_a_link_arrives_after_its_sender_is_dead() {
    let mut world = apart(2, |settings| settings.failure_model = FailureModel::Send);
    command(&mut world, 0, "link 1");
    wait(&mut world, 10);
    command(&mut world, 0, "throw 1 5 1");
    command(&mut world, 0, "unlink 1");
    world.crash(A);
    wait(&mut world, 100);
    assert_eq!(events(&world, 1)[2..], [Event::Ball(0, 5), Event::Down(0, 1, Why::Closed)]);

    // An agent that has missed its peer's crash detects it on the next send, or when the peer requests the
    // link again.
    for send in [true, false] {
        let mut world = apart(2, |settings| settings.failure_model = FailureModel::Send);
        command(&mut world, 0, "link 1");
        wait(&mut world, 10);
        world.crash(A);
        world.restart(A, Probe::default());
        wait(&mut world, 100);
        assert_eq!(events(&world, 1).len(), 2);
        command(&mut world, 1, "link 0");
        if send {
            command(&mut world, 1, "throw 0 1 1");
            wait(&mut world, 0);
            assert_eq!(events(&world, 1)[2..], [Event::Down(0, 1, Why::Broken)]);
            assert_eq!(links(&world), 0);
        }
        command(&mut world, 0, "link 1");
        wait(&mut world, 100);
        assert_eq!(events(&world, 1)[2..], [Event::Down(0, 1, Why::Broken), Event::Up(0, 2)]);
        assert_eq!(events(&world, 0), [Event::Start, Event::Up(1, 2)]);
    }
}

#[test]
fn a_broken_link_stays_down_until_it_is_requested_again() {
    let mut world = opened();
    command(&mut world, 0, "throw 1 5 1");
    assert!(world.break_link(A, B));
    wait(&mut world, 100);
    for (peer, other) in [(0, 1), (1, 0)] {
        assert_eq!(events(&world, peer)[2..], [Event::Down(other, 1, Why::Broken)]);
    }
    assert_eq!(links(&world), 0);
    command(&mut world, 1, "link 0");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0)[3..], [Event::Up(1, 2)]);
}

#[test]
fn agents_may_request_a_link_while_they_handle_its_end() {
    let mut world = apart(3, |_| ());
    for peer in world.peers().collect::<Vec<_>>() {
        world.crash(peer);
        world.restart(peer, Probe { stubborn: true, ..Probe::default() });
    }
    for line in ["link 1", "link 2"] {
        command(&mut world, 0, line);
    }
    wait(&mut world, 100);
    assert!(world.break_link(A, B));
    wait(&mut world, 100);
    assert_eq!(events(&world, 0)[3..], [Event::Down(1, 1, Why::Broken), Event::Up(1, 3)]);
    world.crash(A);
    world.restart(A, Probe::default());
    wait(&mut world, 100);
    let ups: Vec<Event> = events(&world, 0).split_off(1);
    assert_eq!(ups, [Event::Up(1, 4), Event::Up(2, 5)], "its neighbours asked again");
    assert_eq!(links(&world), 4);
}

#[test]
fn a_partition_holds_a_link_up_for_three_seconds_at_most() {
    for one_way in [true, false] {
        let mut world = apart(2, |_| ());
        let partitions = if one_way {
            vec![world.partition_one_way(&[B], &[A])]
        } else {
            world.partition(&[A], &[B]).to_vec()
        };
        command(&mut world, 0, "link 1");
        wait(&mut world, 3_009);
        assert_eq!(events(&world, 0), [Event::Start]);
        wait(&mut world, 1);
        assert_eq!(events(&world, 0), [Event::Start, Event::Down(1, 1, Why::Unreachable)]);
        command(&mut world, 0, "link 1");
        wait(&mut world, 1_000);
        for id in partitions {
            world.heal(id);
        }
        wait(&mut world, 9);
        assert_eq!(events(&world, 1), [Event::Start]);
        wait(&mut world, 3_000);
        assert_eq!(events(&world, 0)[2..], [Event::Up(1, 2)]);
        assert_eq!(events(&world, 1), [Event::Start, Event::Up(0, 2)]);
    }
}

#[test]
fn a_request_while_the_end_is_delayed_is_answered_within_three_seconds() {
    let mut world = opened();
    let partitions = world.partition(&[A], &[B]);
    command(&mut world, 0, "throw 1 5 1");
    command(&mut world, 0, "again 1");
    wait(&mut world, 3_000);
    assert_eq!(events(&world, 0)[2..], [Event::Down(1, 1, Why::Closed), Event::Down(1, 2, Why::Unreachable)]);
    for id in partitions {
        world.heal(id);
    }
    wait(&mut world, 100);
    assert_eq!(events(&world, 1)[2..], [Event::Ball(0, 5), Event::Down(0, 1, Why::Closed)]);
    assert_eq!(links(&world), 0);
}

#[test]
fn a_link_to_a_paused_agent_comes_up_when_it_resumes() {
    let mut world = apart(2, |_| ());
    world.pause(B);
    command(&mut world, 0, "link 1");
    wait(&mut world, 1_000);
    assert_eq!(events(&world, 0), [Event::Start]);
    world.resume(B);
    wait(&mut world, 10);
    assert_eq!(events(&world, 1), [Event::Start, Event::Up(0, 1)]);
    // When a paused agent resumes, it learns that its link has closed.
    command(&mut world, 1, "unlink 0");
    world.pause(B);
    wait(&mut world, 100);
    assert_eq!((events(&world, 1).len(), events(&world, 0).len()), (2, 3));
    world.resume(B);
    assert_eq!(events(&world, 1)[2..], [Event::Down(0, 1, Why::Closed)]);
}

#[test]
fn a_queue_that_is_full_ends_an_opened_link() {
    let mut world = apart(2, |settings| settings.queue_messages_max = 10);
    command(&mut world, 0, "link 1");
    wait(&mut world, 10);
    command(&mut world, 0, "throw 1 0 11");
    wait(&mut world, 100);
    assert_eq!(events(&world, 0)[2..], [Event::Down(1, 1, Why::QueueFull)]);
    assert_eq!(links(&world), 0);
}

#[test]
fn one_shot_messages_need_no_link_and_reach_running_agents() {
    let mut world = apart(3, |_| ());
    command(&mut world, 0, "post 1 4");
    command(&mut world, 0, "post 0 6");
    wait(&mut world, 0);
    assert_eq!(caught(&world, 0, 0), [6], "a message to oneself has no network delay");
    wait(&mut world, 14);
    assert_eq!(caught(&world, 1, 0), NOTHING);
    wait(&mut world, 1);
    assert_eq!((caught(&world, 1, 0), links(&world)), (vec![4], 0));

    world.crash(B);
    world.partition_one_way(&[Peer(2)], &[A]);
    for line in ["post 1 1", "post 2 1", "post 99 1"] {
        command(&mut world, 0, line);
    }
    wait(&mut world, 100);
    assert_eq!((caught(&world, 2, 0), events(&world, 0).len()), (vec![], 2), "nobody learns of it");
    // A paused agent receives its messages when it resumes.
    world.restart(B, Probe::default());
    command(&mut world, 0, "post 1 2");
    world.pause(B);
    wait(&mut world, 100);
    world.resume(B);
    assert_eq!(caught(&world, 1, 0), [2]);
}

#[test]
fn agents_cannot_close_persistent_links() {
    let mut world = apart(2, |_| ());
    world.link(A, B);
    wait(&mut world, 20);
    for line in ["unlink 1", "link 1"] {
        command(&mut world, 0, line);
    }
    wait(&mut world, 100);
    assert_eq!(events(&world, 0), [Event::Start, Event::Up(1, 1)]);
    // The test that drives the world can still close links.
    world.unlink(A, B);
    command(&mut world, 0, "link 1");
    wait(&mut world, 100);
    world.unlink(A, B);
    assert_eq!(events(&world, 0).last(), Some(&Event::Down(1, 1, Why::Closed)));
    assert_eq!(links(&world), 0);
}

#[test]
fn on_datagrams_there_are_one_shot_messages_but_no_links() {
    let mut world = apart(2, |settings| settings.carrier = Carrier::Datagram);
    command(&mut world, 0, "post 1 4");
    wait(&mut world, 5);
    assert_eq!((caught(&world, 1, 0), world.wrong()), (vec![4], None));
    assert!(matches!(world.command(A, Session(0), "link 1"), ovid::sim::CommandOutcome::Taken(None)));
    assert_eq!(world.wrong().map(|wrong| wrong.law), Some("outputs"));
}
