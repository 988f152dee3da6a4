//! Tests of overlay members in the simulator.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{Agent, Input, NoMessage, Outbox, Peer, Session};
use ovid_sim::{Carrier, Settings, World};

use super::*;

/// An application that records incoming messages and sends each line of user input.
#[derive(Default)]
struct Recorder {
    broadcasts: SortedMap<SocketAddr, Vec<String>>,
    messages: Vec<String>,
    neighbours: SortedSet<SocketAddr>,
}

impl Application for Recorder {
    fn on_event(&mut self, _: Time, event: MemberEvent, _: &mut Member) {
        let text = |bytes: Bytes| String::from_utf8_lossy(&bytes).into_owned();
        match event {
            MemberEvent::LinkUp(peer) => assert!(self.neighbours.insert(peer), "{peer} is up already"),
            MemberEvent::LinkDown(peer, _) => assert!(self.neighbours.remove(&peer), "{peer} is not up"),
            MemberEvent::Message { bytes, .. } => self.messages.push(text(bytes)),
            MemberEvent::Broadcast { from, bytes } => {
                self.broadcasts.entry(from).or_default().push(text(bytes));
            }
            MemberEvent::Started(_) | MemberEvent::NotStarted(_) | MemberEvent::Missed(_) => {}
        }
    }

    fn on_line(&mut self, now: Time, line: &str, member: &mut Member) -> String {
        let sent = match line.split_once(" to ") {
            Some((text, to)) => member.send(to.parse().expect("an address"), text.as_bytes()),
            None => member.broadcast(now, line.to_owned()),
        };
        format!("{sent:?}")
    }
}

const MESH_PORT: u16 = 7000;

/// Builds a simulated world in which every member joins through the first one.
fn world(count: u32, seed: u64) -> World<Participant<Recorder>> {
    let mut world = World::new(Settings::new(seed, Carrier::Stream));
    for number in 0..count {
        let at = SocketAddr::new(world.address(Peer(number)), MESH_PORT);
        let mut settings = MemberSettings::new(at);
        settings.contacts = vec![BoxAddress::new(SocketAddr::new(world.address(Peer(0)), MESH_PORT))];
        let calendar = Calendar::new(1);
        world.add(Participant::new(Recorder::default(), settings, seed ^ u64::from(number), calendar));
    }
    run(&mut world, 30);
    world
}

fn run(world: &mut World<Participant<Recorder>>, seconds: u64) {
    world.run_until(world.now() + Duration::from_secs(seconds));
}

#[test]
fn a_broadcast_reaches_all_members_once_and_in_order() {
    for seed in 0..10 {
        let mut world = world(30, seed);
        for text in ["one", "two", "three"] {
            world.command(Peer(7), Session(0), text);
        }
        run(&mut world, 10);
        let from = SocketAddr::new(world.address(Peer(7)), MESH_PORT);
        for peer in world.peers().filter(|peer| *peer != Peer(7)) {
            let got = &world.agent(peer).expect("alive").application().broadcasts;
            assert_eq!(
                got.get(&from).map(|texts| texts.join(" ")).as_deref(),
                Some("one two three"),
                "{peer}"
            );
        }
        assert_eq!(world.wrong(), None);
    }
}

#[test]
fn a_message_reaches_a_non_neighbour() {
    let mut world = world(30, 1);
    let neighbours = world.agent(Peer(3)).expect("alive").member().peers();
    let far = world.peers().find(|peer| {
        *peer != Peer(3) && !neighbours.contains(&SocketAddr::new(world.address(*peer), MESH_PORT))
    });
    let far = far.expect("only five of the thirty members are neighbours");
    world.command(Peer(3), Session(0), &format!("hello to {}:{MESH_PORT}", world.address(far)));
    run(&mut world, 2);
    assert_eq!(world.agent(far).expect("alive").application().messages, ["hello"]);
}

#[test]
fn members_of_another_overlay_are_refused() {
    let mut world = world(3, 2);
    let at = SocketAddr::new(world.address(Peer(3)), MESH_PORT);
    let contacts = vec![BoxAddress::new(SocketAddr::new(world.address(Peer(0)), MESH_PORT))];
    let settings = MemberSettings { contacts, overlay: "other".to_owned(), ..MemberSettings::new(at) };
    world.add(Participant::new(Recorder::default(), settings, 9, Calendar::new(1)));
    run(&mut world, 30);
    assert!(world.agent(Peer(3)).expect("alive").member().peers().is_empty());
    assert_eq!(world.agent(Peer(0)).expect("alive").member().peers().len(), 2);
}

/// An agent that joins several overlays on one port. The command `<overlay> <text>` sends a broadcast.
struct Many {
    members: Members,
    by_name: SortedMap<String, MemberId>,
    settings: Vec<MemberSettings>,
    received: Vec<String>,
}

impl Agent for Many {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                for (settings, seed) in std::mem::take(&mut self.settings).into_iter().zip(1..) {
                    let name = settings.overlay.clone();
                    let id = self.members.add(settings, seed, Calendar::new(1)).expect("room");
                    self.by_name.insert(name, id);
                }
            }
            Input::Timeout => self.members.timeout(now),
            Input::Outside(event) => {
                assert!(self.members.on_event(now, event).is_none(), "the event belongs to no member");
            }
            Input::Commands { commands } => commands.obey(out, |line, _| {
                let (name, text) = line.split_once(' ').expect("an overlay and a text");
                let id = self.by_name[name];
                if text == "leave" {
                    self.members.remove(now, id);
                } else {
                    let sent = self.members.act(id, |member| member.broadcast(now, text.to_owned()));
                    assert_eq!(sent, Some(Ok(())));
                }
                None
            }),
            _ => {}
        }
        while let Some((id, event)) = self.members.next_event() {
            if let MemberEvent::Broadcast { bytes, .. } = event {
                let name = self.by_name.iter().find(|(_, known)| **known == id).expect("a member").0;
                self.received.push(format!("{name} {}", String::from_utf8_lossy(&bytes)));
            }
        }
        while let Some(request) = self.members.next_request() {
            out.outside(request);
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.members.deadline()
    }
}

/// Agent 0 joins all three overlays, and every other agent joins two of them.
#[test]
fn three_overlays_share_one_port() {
    const NAMES: [&str; 3] = ["red", "green", "blue"];
    let mut world = World::new(Settings::new(5, Carrier::Stream));
    for number in 0..10 {
        let at = |peer| SocketAddr::new(world.address(Peer(peer)), MESH_PORT);
        let on = NAMES.iter().enumerate().filter(|(index, _)| number == 0 || number as usize % 3 != *index);
        let settings = on.map(|(_, name)| MemberSettings {
            contacts: vec![BoxAddress::new(at(0))],
            overlay: (*name).to_owned(),
            ..MemberSettings::new(at(number))
        });
        let settings = settings.collect();
        let (members, by_name) = (Members::default(), SortedMap::new());
        world.add(Many { members, by_name, settings, received: Vec::new() });
    }
    world.run_until(Time::ZERO + Duration::from_secs(30));
    for name in NAMES {
        world.command(Peer(0), Session(0), &format!("{name} hello"));
    }
    world.run_until(Time::ZERO + Duration::from_secs(35));
    for number in 1..10 {
        let agent = world.agent(Peer(number)).expect("alive");
        let mut received = agent.received.clone();
        received.sort_unstable();
        let mut expected: Vec<String> = agent.by_name.keys().map(|name| format!("{name} hello")).collect();
        expected.sort_unstable();
        assert_eq!(received, expected, "agent {number}");
        assert_eq!(agent.by_name.len(), 2);
    }
    // An agent that leaves one overlay stays on the others, on the same port.
    world.command(Peer(0), Session(0), "red leave");
    world.run_until(Time::ZERO + Duration::from_secs(45));
    let [first, other] = [0, 1].map(|peer| world.agent(Peer(peer)).expect("alive"));
    assert_eq!(first.members.iter().count(), 2);
    let at = SocketAddr::new(world.address(Peer(0)), MESH_PORT);
    assert!(first.members.iter().all(|(_, member)| !member.peers().is_empty()));
    assert!(!other.members.get(other.by_name["red"]).expect("a member").peers().contains(&at));
    assert_eq!(world.wrong(), None);
}
