//! Tests datagrams that agents send and receive.

use ovid::agent::{Agent, Carries, Input, NetworkEvent, NetworkRequest, NoMessage, Outbox, Session};
use ovid::rng::Probability;
use ovid::sim::{Carrier, Delay, Settings, World};
use ovid::time::Time;

use super::caller::{A, B, DATAGRAMS, apart, command, listen, new_events, wait};
use crate::sim::probe::ms;

#[test]
fn datagrams_arrive_individually_and_do_not_cross_partitions() {
    for carrier in [Carrier::Stream, Carrier::Datagram] {
        let mut settings = Settings::new(1, carrier);
        settings.delay = Delay::Fixed(ms(5));
        let mut world: World<Listener> = World::new(settings);
        for _ in [A, B] {
            world.add(Listener::default());
        }
        world.run_until(world.now());
        let datagram = |text: &str| format!("datagram 10.0.0.2:8888 {text}");
        world.command(A, Session(0), &datagram("one"));
        let [there, back] = world.partition(&[A], &[B]);
        world.command(A, Session(0), &datagram("two"));
        world.heal(back);
        world.run_until(world.now() + ms(100));
        assert_eq!(world.agent(B).map(|agent| agent.0.len()), Some(0), "neither sent nor arrived in it");
        world.heal(there);
        world.command(A, Session(0), &datagram("three"));
        world.command(A, Session(0), "datagram 10.0.0.2:8889 nobody");
        world.run_until(world.now() + ms(100));
        let events = &world.agent(B).expect("alive").0;
        assert_eq!(events, &["three from 10.0.0.1:8888"], "{carrier:?}");
        assert_eq!(world.wrong(), None);
    }
}

/// Listens only for datagrams.
#[derive(Debug, Default)]
struct Listener(Vec<String>);

impl Agent for Listener {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => {
                listen(out, DATAGRAMS, "0.0.0.0:8888".parse().expect("an address"), Carries::Datagrams);
            }
            Input::Commands { mut commands } => {
                let line = String::from_utf8(commands.take().expect("a line").to_vec()).expect("text");
                let words: Vec<&str> = line.split(' ').collect();
                let (to, bytes) = (words[1].parse().expect("an address"), words[2].to_owned().into());
                out.outside(NetworkRequest::Datagram { port: DATAGRAMS, to, bytes });
            }
            Input::Outside(NetworkEvent::Datagram { from, bytes, .. }) => {
                self.0.push(format!("{} from {from}", String::from_utf8_lossy(bytes)));
            }
            _ => {}
        }
    }
}

#[test]
fn datagrams_are_lost_repeated_and_reordered_as_settings_say() {
    let arrived = |change: fn(&mut Settings)| {
        let mut world = apart(|settings| {
            settings.delay = Delay::uniform_ms(1, 50);
            change(settings);
        });
        for number in 0..200 {
            command(&mut world, A, &format!("datagram 10.0.0.2:8888 {number:03}"));
        }
        wait(&mut world, 100);
        new_events(&world, B)
    };
    let all = arrived(|_| ());
    assert!(all.len() == 200 && all.is_sorted());
    let lost = arrived(|settings| settings.loss = Probability::percent(50)).len();
    assert!((60..140).contains(&lost), "{lost}");
    let repeated = arrived(|settings| settings.duplicate = Probability::percent(50)).len();
    assert!((260..340).contains(&repeated), "{repeated}");
    let reordered = arrived(|settings| settings.reorder = true);
    assert!(reordered.len() == 200 && !reordered.is_sorted());
}
