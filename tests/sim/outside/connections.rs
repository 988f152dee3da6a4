//! Connections without faults, and their limits.

use ovid::agent::{DRAINED_BYTES, QUEUE_BYTES_MAX};
use ovid::sim::{Carrier, Settings, World};

use super::caller::{
    A, B, Caller, address, apart, caller, command, connected, dial, events, frames, later_events, new_events,
    send_many, wait,
};

#[test]
fn frames_arrive_whole_and_in_order_in_reads_of_any_size() {
    let mut world = connected(|_| ());
    let texts = send_many(&mut world, 300);
    command(&mut world, B, "send back");
    wait(&mut world, 4);
    assert!(frames(&world, B).is_empty(), "they take their time");
    wait(&mut world, 1);
    assert_eq!((frames(&world, B), frames(&world, A)), (texts, vec!["back".to_owned()]));
    let reads = &caller(&world, B).reads;
    assert!(reads.iter().any(|frames| *frames > 1), "several at once");
    command(&mut world, A, "flood 100000");
    wait(&mut world, 100);
    assert_eq!(caller(&world, B).frames.last().map(Vec::len), Some(100_000), "one in several reads");
}

#[test]
fn a_failed_dial_is_reported() {
    let mut world = apart(|_| ());
    command(&mut world, A, &format!("dial {}:1001", address(B)));
    command(&mut world, A, &format!("{} tls", dial(B)));
    wait(&mut world, 10);
    let refused = "dial 77: connection refused";
    let differ = "dial 77: one side wants the connection encrypted, and the other does not";
    assert_eq!(new_events(&world, A), [refused, differ]);
    command(&mut world, B, "shut");
    command(&mut world, A, &dial(B));
    wait(&mut world, 10);
    world.crash(B);
    command(&mut world, A, &dial(B));
    wait(&mut world, 10);
    assert_eq!(new_events(&world, A)[2..], [refused; 2]);
    command(&mut world, A, "dial 10.9.9.9:1000");
    wait(&mut world, 2_999);
    assert_eq!(new_events(&world, A).len(), 4);
    wait(&mut world, 1);
    assert_eq!(new_events(&world, A)[4..], ["dial 77: nobody answers"]);
}

#[test]
fn ports_are_per_agent_and_cannot_be_opened_twice() {
    let mut world = apart(|_| ());
    command(&mut world, A, "listen 10.9.9.9:1");
    command(&mut world, A, &format!("listen {}:2000", address(A)));
    wait(&mut world, 0);
    assert_eq!(
        new_events(&world, A),
        [
            "no port 1: 10.9.9.9 is not this server's address, which is 10.0.0.1",
            "no port 1: this agent already has a port with that id",
        ]
    );
    command(&mut world, A, "shut");
    command(&mut world, A, "listen 0.0.0.0:0");
    wait(&mut world, 0);
    assert_eq!(new_events(&world, A)[2..], ["port 1 at 10.0.0.1:49152"]);
    // A restart closes the ports, so they can be opened again.
    world.crash(A);
    world.restart(A, Caller::default());
    wait(&mut world, 0);
    assert_eq!(events(&world, A), ["port 1 at 10.0.0.1:1000", "port 2 at 10.0.0.1:8888"]);
}

#[test]
fn frames_sent_before_hanging_up_arrive_before_the_end() {
    let mut world = connected(|_| ());
    command(&mut world, A, "send one two");
    command(&mut world, A, "hang-up");
    command(&mut world, A, "send three");
    command(&mut world, B, "send back");
    wait(&mut world, 0);
    assert_eq!(later_events(&world, A), ["closed: closed"], "all has left");
    wait(&mut world, 100);
    assert_eq!(frames(&world, B), ["one", "two"]);
    assert_eq!(later_events(&world, B), ["closed: closed"]);
    assert!(frames(&world, A).is_empty(), "nothing comes after the end");
    assert_eq!(later_events(&world, A).len(), 1);
    assert_eq!(world.connections().count(), 0);
}

#[test]
fn no_frames_arrive_after_hanging_up_even_from_the_same_read() {
    for frames_taken in [1, 2, 3] {
        let mut world = connected(|_| ());
        world.crash(B);
        world.restart(B, Caller { hangs_up_after: Some(frames_taken), ..Caller::default() });
        command(&mut world, A, &dial(B));
        wait(&mut world, 10);
        send_many(&mut world, 50);
        wait(&mut world, 100);
        let caller = caller(&world, B);
        let before: usize = caller.reads[..caller.reads.len() - 1].iter().sum();
        assert!(before < frames_taken, "the agent received frames after it hung up");
        assert_eq!(events(&world, B).last().map(String::as_str), Some("closed: closed"));
        assert_eq!(events(&world, A).last().map(String::as_str), Some("closed: closed"));
    }
}

#[test]
fn a_sender_is_notified_when_its_queue_has_drained() {
    let mut world = connected(|_| ());
    command(&mut world, A, &format!("flood {}", DRAINED_BYTES - 5));
    wait(&mut world, 100);
    assert_eq!(later_events(&world, A).len(), 0);
    command(&mut world, A, "send x");
    wait(&mut world, 0);
    assert_eq!(later_events(&world, A), ["drained"], "so much was sent");

    // Queued bytes are sent as earlier ones are delivered.
    let mut world = connected(|settings| settings.on_the_way_bytes_max = 100);
    command(&mut world, A, "flood 150");
    command(&mut world, A, "send x");
    wait(&mut world, 4);
    assert_eq!(later_events(&world, A).len(), 0);
    wait(&mut world, 1);
    assert_eq!(later_events(&world, A), ["drained"]);
    wait(&mut world, 5);
    assert_eq!(caller(&world, B).frames.len(), 2);
    command(&mut world, A, "flood 150");
    command(&mut world, A, "hang-up");
    wait(&mut world, 4);
    assert_eq!(later_events(&world, A), ["drained"], "not closed before everything is sent");
    wait(&mut world, 100);
    assert_eq!(later_events(&world, A), ["drained", "closed: closed"]);
    assert_eq!(caller(&world, B).frames.len(), 3);
}

#[test]
fn a_full_queue_ends_a_connection() {
    let mut world = connected(|settings| settings.on_the_way_bytes_max = 100);
    for _ in 0..=QUEUE_BYTES_MAX / 1_000_000 {
        command(&mut world, A, "flood 1000000");
    }
    wait(&mut world, 0);
    assert_eq!(later_events(&world, A), ["closed: queue full"]);
    assert_eq!(later_events(&world, B), ["closed: broken"]);
}

#[test]
fn a_frame_that_is_too_long_ends_a_connection() {
    let mut world = connected(|_| ());
    command(&mut world, A, "send fine");
    command(&mut world, A, &format!("flood {}", (1 << 20) + 1));
    wait(&mut world, 100);
    assert_eq!(frames(&world, B), ["fine"]);
    assert_eq!(later_events(&world, A), ["closed: broken"]);
    assert_eq!(later_events(&world, B), ["1048577 bytes, more than 1048576", "closed: broken"]);
}

#[test]
fn an_agent_may_connect_to_itself() {
    let mut world = apart(|_| ());
    command(&mut world, A, "dial 127.0.0.1:1000");
    wait(&mut world, 10);
    command(&mut world, A, "send me");
    wait(&mut world, 5);
    assert_eq!(frames(&world, A), ["me"]);
    world.crash(A);
    assert_eq!(world.connections().count(), 0);
}

#[test]
fn a_world_of_datagrams_refuses_connections() {
    let mut world: World<Caller> = World::new(Settings::new(1, Carrier::Datagram));
    world.add(Caller::default());
    world.run_until(world.now());
    assert_eq!(world.wrong().map(|wrong| wrong.law), Some("outputs"));
}
