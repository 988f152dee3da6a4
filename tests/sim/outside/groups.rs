//! Multicast: datagrams to groups.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ovid::agent::{
    Agent, Carries, Input, NetworkEvent, NetworkRequest, NoMessage, Outbox, Peer, PortId, Session,
};
use ovid::rng::Probability;
use ovid::sim::{Carrier, Settings, World};
use ovid::time::Time;

use super::caller::{A, B};
use crate::sim::probe::ms;

const C: Peer = Peer(2);
const GROUP: &str = "239.1.2.3";
const GROUP_V6: &str = "ff02::1234";

/// Joins each group on its own socket, all on port 5353, and records the datagrams that it receives.
#[derive(Debug, Default)]
struct Member {
    groups: Vec<&'static str>,
    ttl: u8,
    events: Vec<String>,
}

impl Agent for Member {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                for (port, group) in (1..).map(PortId).zip(&self.groups) {
                    let group: IpAddr = group.parse().expect("an address");
                    let at: SocketAddr =
                        if group.is_ipv4() { "0.0.0.0:5353" } else { "[::]:5353" }.parse().expect("one");
                    let carries = Carries::Multicast { group, interface: 0, ttl: self.ttl };
                    out.outside(NetworkRequest::Listen { port, at, carries });
                }
            }
            Input::Commands { mut commands } => {
                let line = String::from_utf8(commands.take().expect("a line").to_vec()).expect("text");
                let (to, text) = line.split_once(' ').expect("an address and a text");
                let (to, bytes) = (to.parse().expect("an address"), text.to_owned().into());
                out.outside(NetworkRequest::Datagram { port: PortId(1), to, bytes });
            }
            Input::Outside(NetworkEvent::Datagram { port, from, bytes }) => {
                self.events.push(format!(
                    "{} from {from} by port {}",
                    String::from_utf8_lossy(bytes),
                    port.0
                ));
            }
            Input::Outside(NetworkEvent::NotListening { port, why }) => {
                self.events.push(format!("no port {}: {why}", port.0));
            }
            _ => {}
        }
    }
}

/// A world of agents that join these groups.
fn members(groups: &[&[&'static str]], change: impl FnOnce(&mut Settings)) -> World<Member> {
    let mut settings = Settings::new(1, Carrier::Stream);
    change(&mut settings);
    let mut world = World::new(settings);
    for groups in groups {
        world.add(Member { groups: groups.to_vec(), ttl: 1, ..Member::default() });
    }
    world.run_until(world.now());
    world
}

fn send(world: &mut World<Member>, from: Peer, to: &str, text: &str) {
    world.command(from, Session(0), &format!("{to} {text}"));
}

/// The datagrams that each agent has received after 100 ms.
fn received(world: &mut World<Member>) -> Vec<Vec<String>> {
    world.run_until(world.now() + ms(100));
    assert_eq!(world.wrong(), None);
    world.peers().map(|peer| world.agent(peer).expect("alive").events.clone()).collect()
}

#[test]
fn a_datagram_to_a_group_reaches_every_member_and_nobody_else() {
    let mut world = members(&[&[GROUP], &[GROUP_V6, GROUP], &[GROUP_V6]], |_| ());
    send(&mut world, A, "239.1.2.3:5353", "one");
    send(&mut world, A, "239.1.2.3:5354", "another port");
    send(&mut world, A, "239.1.2.4:5353", "another group");
    let one = |port| format!("one from 10.0.0.1:5353 by port {port}");
    assert_eq!(received(&mut world), [vec![one(1)], vec![one(2)], vec![]]);

    let mut world = members(&[&[GROUP], &[GROUP_V6, GROUP], &[GROUP_V6]], |_| ());
    send(&mut world, A, "[ff02::1234]:5353", "one");
    send(&mut world, A, "10.0.0.3:5353", "to you");
    let to_you = "to you from 10.0.0.1:5353 by port 1".to_owned();
    let mut all = received(&mut world);
    all[2].sort();
    assert_eq!(all, [vec![], vec![one(1)], vec![one(1), to_you]]);
}

#[test]
fn each_copy_has_its_own_faults() {
    let mut world = members(&[[GROUP].as_slice(); 3], |settings| settings.loss = Probability::percent(50));
    for number in 0..200 {
        send(&mut world, A, "239.1.2.3:5353", &number.to_string());
    }
    let all: Vec<BTreeSet<String>> =
        received(&mut world).into_iter().map(|events| events.into_iter().collect()).collect();
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        assert!((60..140).contains(&all[one].len()), "{}", all[one].len());
        let both = all[one].intersection(&all[other]).count();
        assert!((25..80).contains(&both), "a quarter reaches both: {both}");
    }

    let mut world = members(&[[GROUP].as_slice(); 3], |_| ());
    world.partition(&[A, B], &[C]);
    send(&mut world, A, "239.1.2.3:5353", "one");
    assert_eq!(received(&mut world).iter().map(Vec::len).collect::<Vec<_>>(), [1, 1, 0]);
}

#[test]
fn with_a_ttl_of_0_datagrams_stay_on_their_machine() {
    let mut world = members(&[[GROUP].as_slice(); 2], |_| ());
    world.crash(A);
    world.restart(A, Member { groups: vec![GROUP], ..Member::default() });
    send(&mut world, A, "239.1.2.3:5353", "one");
    assert_eq!(received(&mut world).iter().map(Vec::len).collect::<Vec<_>>(), [1, 0]);
}

#[test]
fn only_a_multicast_address_is_a_group() {
    let mut world = members(&[&["10.0.0.1"]], |_| ());
    assert_eq!(received(&mut world), [["no port 1: 10.0.0.1 is not a multicast address"]]);
}
