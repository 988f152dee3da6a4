//! Tests agents of boxes on several overlays, which share a port.

use std::collections::BTreeMap;

use ovid::agent::{Agent, Configure, Input, Mistake, Outbox, Registry, Setup, Text};
use ovid::config::{self, Format};
use ovid::server::PortKind;
use ovid::sim::servers::{ServerWorld, Streams, Visitor, box_addresses, boxes};
use ovid::time::Time;
use ovid_server::server::BoxStatus;

/// An agent that broadcasts its commands on its overlay, and prints the broadcasts of the others.
struct Caller;

impl Configure for Caller {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        setup.all_routes();
        Ok(Self)
    }
}

impl Agent for Caller {
    type Msg = Text;

    fn handle(&mut self, _: Time, input: Input<'_, Text>, out: &mut Outbox<Text>) {
        match input {
            Input::Commands { commands } => commands.obey(out, |line, out| {
                out.send("peers", Text(line.to_owned()));
                None
            }),
            Input::Message { message, .. } => out.say(message.0),
            _ => {}
        }
    }
}

const OVERLAYS: [&str; 3] = ["red", "green", "blue"];
const BOXES: u16 = 4;

/// Boxes, each with an agent on each of three overlays.
fn world() -> ServerWorld {
    let mut entries = BTreeMap::new();
    for number in 1..=BOXES {
        for overlay in OVERLAYS {
            let member = serde_json::json!({
                "at": format!("10.0.0.{number}:5000"),
                "join": ["10.0.0.1:5000"],
                "name": overlay,
                "routes": {"peers": 1},
            });
            let agent = serde_json::json!({
                "type": "caller",
                "box": format!("10.0.0.{number}:4000"),
                "attrs": {"overlay": member},
            });
            entries.insert(format!("{overlay}-{number}"), agent);
        }
    }
    let registry = Registry::builtin().with::<Caller>("caller");
    let text = serde_json::to_string(&entries).expect("JSON");
    let configuration = config::read(&text, Format::Json, &registry).expect("valid");
    let addresses = box_addresses(&configuration);
    ServerWorld::new(addresses, Streams::default(), 7, boxes(configuration, registry, |_, _| {}))
}

fn run(world: &mut ServerWorld, seconds: u64) {
    world.run_for(std::time::Duration::from_secs(seconds));
}

fn text(world: &mut ServerWorld, session: Visitor) -> String {
    String::from_utf8(world.take(session)).expect("UTF-8")
}

#[test]
fn agents_of_one_box_share_a_port_and_hear_only_their_own_overlay() {
    let mut world = world();
    for id in 0..BOXES {
        world.start(id);
    }
    run(&mut world, 30);
    let mut sessions = Vec::new();
    for id in 0..BOXES {
        for overlay in OVERLAYS {
            let session = world.connect(id, PortKind::Masters);
            world.send(session, format!("attach {overlay}-{}\n", id + 1).as_bytes());
            sessions.push((id, overlay, session));
        }
    }
    run(&mut world, 1);
    for (_, _, session) in &sessions {
        assert!(text(&mut world, *session).starts_with("attached "));
    }
    for (id, overlay, session) in &sessions {
        if *id == 2 {
            world.send(*session, format!("hello {overlay}\n").as_bytes());
        }
    }
    run(&mut world, 5);
    for (id, overlay, session) in sessions {
        let expected = if id == 2 { String::new() } else { format!("hello {overlay}\n") };
        assert_eq!(text(&mut world, session), expected, "{overlay} on box {id}");
    }
    let status = world.ask_inside(0, "status").concat();
    let status: BoxStatus = serde_json::from_slice(&status).expect("a status");
    let ports: Vec<String> = status
        .agents
        .iter()
        .flat_map(|agent| agent.ports.iter().map(|port| format!("{:?} {}", port.at, port.carries)))
        .collect();
    assert_eq!(ports, ["Some(10.0.0.1:5000) bytes"; 3]);
}
