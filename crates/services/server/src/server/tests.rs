//! Tests a `Server` as a unit, without sockets: what it sends, and when it stops.

use std::collections::BTreeMap;
use std::time::Duration;

use ovid_agent::grid::Grid;
use ovid_agent::{Agent, Configure, ErasedAgent, Input, Mistake, Outbox, Setup, Text};
use ovid_trace::What;

use super::*;
use crate::config::{self, Format};

fn settings(roster: Roster) -> Settings {
    let links = LinkSettings {
        roster,
        heartbeat: Duration::from_millis(240),
        silence_max: Duration::from_millis(800),
        line_bytes_max: 1 << 20,
        queue_bytes_max: 1 << 26,
        strangers_max: 1,
    };
    Settings {
        links,
        reply_framing: ReplyFraming::Newline,
        masters_max: 1,
        connections_max: 1,
        tracing: true,
    }
}

/// An agent that sends each line of its sessions to the route `app`.
struct Terminal;

impl Configure for Terminal {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.need_route("app").map(|()| Self)
    }
}

impl Agent for Terminal {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
        if let Input::Commands { commands } = input {
            commands.obey(out, |line, out| {
                out.send("app", Text(line.to_owned()));
                None
            });
        }
    }
}

/// Creates a box at `127.0.0.1:4000` that hosts the agent `a`. Its configuration puts the agent `b` on
/// `127.0.0.1:4001`, and routes the messages of `a` to it.
pub(crate) fn a_box(masters_max: usize) -> Server {
    let address = "127.0.0.1:4000".parse().expect("valid");
    let registry = crate::stand_ins::registry().with::<Terminal>("tty");
    let text = r#"{"a": {"type": "tty", "box": "127.0.0.1:4000", "routes": {"app": {"b": 1}}},
        "b": {"type": "dummy", "box": "127.0.0.1:4001"}}"#;
    let configuration = config::read(text, Format::Json, &registry).expect("valid");
    let experiment = ExperimentSetup::default();
    let (seed, secret, unix_ms_at_start) = (1, None, 0);
    let setup = BoxSetup { address, configuration, registry, seed, secret, unix_ms_at_start, experiment };
    let settings = Settings { masters_max, ..settings(Roster::of_box(address)) };
    Server::of_box(settings, setup, Time::ZERO)
}

#[test]
fn a_session_that_is_closed_to_make_room_is_detached_from_its_agent() {
    let mut server = a_box(1);
    let first = server.accepted(PortKind::Masters, Time::ZERO);
    assert!(server.attach(first, &"a".parse().expect("valid")));
    let second = server.accepted(PortKind::Masters, Time::ZERO);
    let AnyCore::Box(core) = &server.core else { panic!("a box") };
    assert_eq!((core.role.agent_of_session(first), server.masters.holds(second)), (None, true));
}

#[test]
fn a_control_session_can_stop_a_box_while_a_link_is_congested() {
    let mut server = a_box(2);
    let link = server.accepted(PortKind::Links, Time::ZERO);
    server.received(link, b"ping 127.0.0.1:4001\n", Time::ZERO);
    let (peer, _) = server.links_up()[0];
    let AnyCore::Box(core) = &mut server.core else { panic!("a box") };
    assert!(core.links.send_to(peer, vec![0; 5 << 20].into(), Time::ZERO, &mut core.outputs));
    let attached = server.accepted(PortKind::Masters, Time::ZERO);
    assert!(server.attach(attached, &"a".parse().expect("valid")));
    let control = server.accepted(PortKind::Masters, Time::ZERO);
    assert!(!server.may_read(attached, Time::ZERO), "its agent might send even more");
    assert!(server.may_read(control, Time::ZERO));
    server.received(control, b"stop\n", Time::ZERO);
    assert!(std::iter::from_fn(|| server.next_action()).any(|action| action == Action::Stop));
}

/// An agent that sends one message, stops its server, and then tries to send another.
struct Ending;

impl Agent for Ending {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
        if let Input::Message { from, message, .. } = input {
            out.send(from, Text(format!("before {}", message.0)));
            out.stop();
            out.send(from, Text("after".to_owned()));
        }
    }
}

#[test]
fn messages_after_a_stop_are_not_sent() {
    let mut server = a_box(1);
    let AnyCore::Box(core) = &mut server.core else { panic!("a box") };
    core.host(&"a".parse().expect("valid"), <dyn ErasedAgent>::of(Ending), Time::ZERO);
    let link = server.accepted(PortKind::Links, Time::ZERO);
    let frame = |text: &[u8]| ovid_agent::wire::frame("b", "a", ovid_agent::grid::Port(1), text);
    let both = [&b"ping 127.0.0.1:4001\n"[..], &frame(b"1"), &frame(b"2")].concat();
    server.received(link, &both, Time::ZERO);
    let mut sent = Vec::new();
    while let Some(bytes) = server.outgoing(link).and_then(OutQueue::front) {
        sent.extend_from_slice(&bytes);
        server.wrote(link, bytes.len(), Time::ZERO);
    }
    let sent = String::from_utf8(sent).expect("text");
    assert!(sent.contains("before 1") && !sent.contains("after") && !sent.contains("before 2"), "{sent}");
    assert!(std::iter::from_fn(|| server.next_action()).any(|action| action == Action::Stop));
}

#[test]
fn a_lab_server_traces_the_kinds_of_its_messages_and_a_stop_as_a_crash() {
    let mut server = a_box(1);
    let AnyCore::Box(core) = &mut server.core else { panic!("a box") };
    let agent = "a".parse().expect("valid");
    core.host(&agent, <dyn ErasedAgent>::of(Ending), Time::ZERO);
    core.serve_masters_by(&agent);
    let link = server.accepted(PortKind::Links, Time::ZERO);
    let frame = ovid_agent::wire::frame("b", "a", ovid_agent::grid::Port(1), b"1");
    server.received(link, &[&b"ping 127.0.0.1:4001\n"[..], &frame].concat(), Time::ZERO);
    let events: Vec<What> = std::iter::from_fn(|| server.next_event()).map(|event| event.what).collect();
    assert!(
        matches!(&events[..], [.., What::Send { kind, .. }, What::Crash] if kind == "text"),
        "{events:?}"
    );
}

#[test]
fn inputs_after_a_crash_are_ignored() {
    let roster = Roster::lab(Grid::new(0, 2, 3000).expect("valid"), BTreeMap::new());
    let mut server = Server::lab(settings(roster), 1000, Time::ZERO);
    let peer = server.accepted(PortKind::Links, Time::ZERO);
    server.received(peer, b"ping 1\nmsg 1 before\n", Time::ZERO);
    let master = server.accepted(PortKind::Masters, Time::ZERO);
    server.received(master, b"crash\nbroadcast after\n", Time::ZERO);
    server.received(peer, b"msg 1 after\n", Time::ZERO);
    server.ended(peer, Time::ZERO);
    server.timeout(Time::ZERO + Duration::from_secs(9));
    let events: Vec<What> = std::iter::from_fn(|| server.next_event()).map(|event| event.what).collect();
    assert!(matches!(&events[2], What::Receive { text, .. } if text == "before"), "{events:?}");
    assert_eq!(events.last(), Some(&What::Crash));
}
