//! Tests how a test can act as an external program in the simulated world.

use ovid::agent::{Carries, Conn, NetworkRequest, Opening, PortId, Stream, Why};
use ovid::sim::{Carrier, OUTSIDE, OutsideEvent, Settings, World};

use super::caller::{A, Caller, apart, command, frame, frames, new_events, wait};

const FRAMES: Stream = Stream::of_frames(1_000, false);

fn connect(world: &mut World<Caller>, port: u16) {
    let to = (world.address(A), port).into();
    world.outside(NetworkRequest::Connect { token: 3, to, stream: FRAMES });
    wait(world, 10);
}

#[test]
fn the_program_exchanges_frames_with_an_agent_until_one_side_hangs_up() {
    let mut world = apart(|_| ());
    connect(&mut world, 1_000);
    let Some(&OutsideEvent::Opened { conn, by: Opening::Dialled(3), .. }) = world.happened().outside.last()
    else {
        panic!("{:?}", world.happened().outside)
    };
    assert_eq!(new_events(&world, A), ["opened from 192.0.2.1 by port 1"]);
    assert_eq!(world.connections().next().map(|(_, ends)| ends), Some([OUTSIDE, A]));
    world.outside(NetworkRequest::Frames { conn, bytes: frame(b"question") });
    command(&mut world, A, "send answer more");
    wait(&mut world, 10);
    assert_eq!(frames(&world, A), ["question"]);
    let received = |text: &'static str| OutsideEvent::Received { conn, bytes: text.into() };
    assert_eq!(world.take_happened().outside[1..], [received("answer"), received("more")]);
    world.crash(A);
    wait(&mut world, 0);
    assert_eq!(world.take_happened().outside, [OutsideEvent::Closed { conn, why: Why::Broken }]);
    connect(&mut world, 1_000);
    let why = "connection refused".to_owned();
    assert_eq!(world.take_happened().outside, [OutsideEvent::Unreachable { token: 3, why }]);
}

#[test]
fn the_program_can_act_as_a_server() {
    let mut world = apart(|_| ());
    let (port, at) = (PortId(1), "0.0.0.0:1000".parse().expect("an address"));
    world.outside(NetworkRequest::Listen { port, at, carries: Carries::Stream(FRAMES) });
    let (port, at) = (PortId(2), "0.0.0.0:53".parse().expect("an address"));
    world.outside(NetworkRequest::Listen { port, at, carries: Carries::Datagrams });
    command(&mut world, A, "dial 192.0.2.1:1000");
    command(&mut world, A, "datagram 192.0.2.1:53 who");
    wait(&mut world, 10);
    command(&mut world, A, "send hello");
    wait(&mut world, 10);
    let events = world.take_happened().outside;
    let from = (world.address(A), 8_888).into();
    assert!(events.contains(&OutsideEvent::Datagram { port, from, bytes: "who".into() }), "{events:?}");
    let hello = OutsideEvent::Received { conn: Conn(1), bytes: "hello".into() };
    assert_eq!(events.last(), Some(&hello));
    world.outside(NetworkRequest::Datagram { port, to: from, bytes: "me".into() });
    wait(&mut world, 10);
    assert_eq!(new_events(&world, A)[1..], ["datagram me from 192.0.2.1:53 by port 2"]);
}

#[test]
fn a_port_on_loopback_is_reached_from_its_own_machine_alone() {
    let mut world = apart(|_| ());
    command(&mut world, A, "shut");
    command(&mut world, A, "listen 127.0.0.1:2000");
    connect(&mut world, 2_000);
    let why = "connection refused".to_owned();
    assert_eq!(world.take_happened().outside, [OutsideEvent::Unreachable { token: 3, why }]);
    command(&mut world, A, "dial 127.0.0.1:2000");
    wait(&mut world, 10);
    assert_eq!(new_events(&world, A).len(), 3);
}

#[test]
fn the_program_cannot_connect_in_a_datagram_world() {
    let mut world: World<Caller> = World::new(Settings::new(1, Carrier::Datagram));
    let to = ([10, 0, 0, 1], 1).into();
    world.outside(NetworkRequest::Connect { token: 3, to, stream: FRAMES });
    let wrong = world.wrong().expect("a violation");
    assert!(wrong.what.starts_with("agent outside tried to dial or listen"), "{wrong:?}");
}
