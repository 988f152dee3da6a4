//! Property tests: for any sequence of events, a node's views stay valid, and each event causes a bounded
//! number of effects (output actions).

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer, Why};
use proptest::prelude::*;

use super::net::{Net, Overlay, check_views};
use crate::testing;
use crate::{Control, Dialect, Effect, Island, Options};

/// An event at a node.
#[derive(Clone, Debug)]
enum Event {
    Up(Peer),
    Down(Peer, Why),
    StaleDown(Peer),
    Received(Peer, Control<Peer>),
    Posted(Control<Peer>),
    Payload(Peer),
    Join(Peer),
    Leave,
    /// Advances the clock by this many ticks of 20 ms. The flag says whether expired timers run.
    Time(u8, bool),
}

fn peer() -> impl Strategy<Value = Peer> {
    (0_u32..14).prop_map(Peer)
}

fn control() -> impl Strategy<Value = Control<Peer>> {
    let ids = || proptest::collection::vec(peer(), 0..30).prop_map(Into::into);
    let island = || (peer(), 0_u64..40).prop_map(|(root, beat)| Island { root, beat });
    prop_oneof![
        2 => Just(Control::Join),
        2 => (peer(), 0_u8..9).prop_map(|(joiner, ttl)| Control::ForwardJoin { joiner, ttl }),
        2 => Just(Control::JoinReply),
        2 => any::<bool>().prop_map(|high| Control::Neighbour { high }),
        4 => any::<bool>().prop_map(|accept| Control::NeighbourReply { accept }),
        1 => (peer(), 0_u32..9, any::<u8>(), ids())
            .prop_map(|(origin, number, ttl, ids)| Control::Shuffle { origin, number, ttl, ids }),
        1 => (0_u32..9, ids()).prop_map(|(number, ids)| Control::ShuffleReply { number, ids }),
        2 => Just(Control::Disconnect),
        1 => proptest::option::of(island()).prop_map(Control::KeepAlive),
        1 => (peer(), island()).prop_map(|(origin, island)| Control::Probe { origin, island }),
        1 => any::<bool>().prop_map(|ask| if ask { Control::Ping { number: 0 } } else { Control::Pong { number: 0 } }),
        2 => (peer(), any::<u32>()).prop_map(|(old, gain_us)| Control::Optimise { old, gain_us }),
        2 => (peer(), peer(), any::<u32>())
            .prop_map(|(initiator, old, limit_us)| Control::Replace { initiator, old, limit_us }),
        2 => (peer(), any::<bool>()).prop_map(|(initiator, accept)| Control::ReplaceReply { initiator, accept }),
        2 => peer().prop_map(|initiator| Control::Switch { initiator }),
    ]
}

fn event() -> impl Strategy<Value = Event> {
    let why = prop_oneof![Just(Why::Closed), Just(Why::Broken), Just(Why::QueueFull), Just(Why::Unreachable)];
    prop_oneof![
        6 => peer().prop_map(Event::Up),
        3 => (peer(), why).prop_map(|(peer, why)| Event::Down(peer, why)),
        1 => peer().prop_map(Event::StaleDown),
        12 => (peer(), control()).prop_map(|(peer, control)| Event::Received(peer, control)),
        2 => control().prop_map(Event::Posted),
        1 => peer().prop_map(Event::Payload),
        1 => peer().prop_map(Event::Join),
        1 => Just(Event::Leave),
        6 => (any::<u8>(), any::<bool>()).prop_map(|(time, due)| Event::Time(time, due)),
    ]
}

fn options() -> impl Strategy<Value = Options> {
    (1_usize..5, 1_usize..8, 0_u64..2, any::<bool>()).prop_map(
        |(active_size, passive_size, keep_alive, own)| Options {
            active_size,
            passive_size,
            k_active: active_size.min(3),
            k_passive: passive_size.min(4),
            memory_size: 8,
            keep_alive: Duration::from_secs(keep_alive),
            optimise_period: Duration::from_secs(2 * keep_alive),
            dialect: if own { Dialect::Own } else { Dialect::GenHypar },
            ..Options::default()
        },
    )
}

/// The maximum number of effects per input. It allows for a message per neighbour, a new request per slot,
/// and an effect per open link.
const EFFECTS_MAX: usize = 60;

proptest! {
    #[test]
    fn the_views_stay_valid_after_any_events(
        options in options(), seed: u64, events in proptest::collection::vec(event(), 1..200),
    ) {
        let mut node = Overlay::new(Peer(0), options.clone(), seed);
        let (mut now, mut epoch, mut notified) = (Time::ZERO, 0, SortedSet::new());
        node.start(now);
        for event in events {
            match event {
                Event::Up(peer) => {
                    epoch += 1;
                    node.link_up(now, peer, Epoch(epoch));
                }
                Event::Down(peer, why) => {
                    let known = node.neighbour(peer).map(|index| node.active.states()[index].epoch);
                    let known = known.or_else(|| node.links.find(peer).map(|index| node.links[index].epoch));
                    node.link_down(now, peer, known.unwrap_or_default(), why);
                }
                Event::StaleDown(peer) => {
                    let before: Vec<Peer> = node.active().collect();
                    node.link_down(now, peer, Epoch(epoch + 1), Why::Broken);
                    prop_assert_eq!(before, node.active().collect::<Vec<_>>());
                }
                Event::Received(peer, control) => node.received(now, peer, control),
                Event::Posted(control) => node.received_one_shot(now, control),
                Event::Payload(peer) => {
                    prop_assert_eq!(node.accept_payload(now, peer), notified.contains(&peer));
                }
                Event::Join(peer) => node.join(now, peer),
                Event::Leave => node.leave(now),
                Event::Time(ticks, due) => {
                    now = now + Duration::from_millis(20) * u32::from(ticks);
                    if due {
                        node.timeout(now);
                        prop_assert!(node.deadline().is_none_or(|deadline| deadline > now));
                    }
                }
            }
            let mut effects = 0;
            for effect in node.take_effects() {
                effects += 1;
                match effect {
                    Effect::Up(peer) => prop_assert!(notified.insert(peer)),
                    Effect::Down(peer, _) => prop_assert!(notified.remove(&peer)),
                    _ => {}
                }
            }
            prop_assert!(effects <= EFFECTS_MAX, "{} effects", effects);
            check_views(&node, &options);
            prop_assert!(node.active().all(|peer| notified.contains(&peer)));
            prop_assert!(node.active().all(|peer| node.links.find(peer).is_none()));
            let asking = node.links.iter().filter(|link| link.request_kind().is_some()).count();
            prop_assert!(asking <= 2 * options.active_size + 2, "{} requests", asking);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, max_shrink_iters: 20, ..ProptestConfig::default() })]
    #[test]
    #[ignore = "slow, so a release runs it"]
    fn the_overlay_reconnects_after_crashes_joins_and_leaves(
        seed: u64, events in proptest::collection::vec((0_u8..4, 0_usize..30, 0_u64..4_000), 1..40),
    ) {
        let options = Options { shuffle_period: Duration::from_secs(2), ..Options::default() };
        let mut net = Net::joined(30, options, seed % 1_000, Duration::from_secs(5));
        for (what, id, time) in events {
            match what {
                0 if net.alive().len() > 8 => net.kill(id),
                1 => net.act(id, Overlay::leave),
                2 => net.act(id, |node, now| node.join(now, testing::peer((id + 7) % 30))),
                _ => net.restart(id, testing::peer((id + 1) % 30)),
            }
            net.run(Duration::from_millis(time));
        }
        // Some nodes may have left, so make all of them join again through a live node.
        let contact = net.alive()[0];
        for id in net.alive() {
            net.act(id, |node, now| node.join(now, testing::peer(contact)));
        }
        net.run(Duration::from_secs(60));
        prop_assert_eq!(net.components(), [net.alive().len()]);
        prop_assert_eq!(net.asymmetric_links(), 0);
    }
}
