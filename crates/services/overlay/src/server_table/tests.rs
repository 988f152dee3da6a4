//! Tests of the table of live servers: first its rules on one server, then whole networks of servers.

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedSet;
use ovid_agent::{Peer, Port, Wire};
use proptest::prelude::*;

use super::super::testing::Network;
use super::super::{Layer, LayerInput, OverlayEvent, Sends, Service, ServiceMessage, ServiceOptions};
use super::*;

fn at(seconds: u64) -> Time {
    Time::since_start(Duration::from_secs(seconds))
}

const REFRESH: Duration = Duration::from_secs(5);

fn entry(number: u16, incarnation: u64, state: ServerState) -> ServerEntry {
    ServerEntry { number, incarnation, state, age: Duration::ZERO, refresh: REFRESH }
}

fn old(entry: ServerEntry, seconds: u64) -> ServerEntry {
    ServerEntry { age: Duration::from_secs(seconds), ..entry }
}

/// The table of server 0 with neighbours 1 and 2. All three are in incarnation 1.
fn table() -> ServerTable<Peer> {
    let mut table = ServerTable::new(0, 1, REFRESH);
    for number in [1, 2] {
        let peer = Peer(number.into());
        table.link_up(Time::ZERO, peer);
        table.received(Time::ZERO, peer, &[entry(number, 1, ServerState::Alive)]);
    }
    table
}

fn alive(table: &ServerTable<Peer>) -> Vec<u16> {
    table.alive().collect()
}

/// Delivers an entry from neighbour 1. Returns the entries to forward.
fn receive(table: &mut ServerTable<Peer>, now: Time, received: ServerEntry) -> Vec<ServerEntry> {
    table.received(now, Peer(1), &[entry(1, 1, ServerState::Alive), received]).0
}

#[test]
fn a_new_entry_is_forwarded_once() {
    let mut table = table();
    let third = entry(3, 1, ServerState::Alive);
    assert_eq!(receive(&mut table, at(1), third), [third]);
    assert_eq!(receive(&mut table, at(2), third), []);
    assert_eq!(alive(&table), [0, 1, 2, 3]);
}

#[test]
fn a_death_wins_within_an_incarnation_and_a_later_incarnation_wins_over_all() {
    let mut table = table();
    for (incarnation, state, news) in [
        (5, ServerState::Alive, true),
        (5, ServerState::Dead, true),
        (5, ServerState::Alive, false),
        (4, ServerState::Alive, false),
        (6, ServerState::Alive, true),
        (5, ServerState::Dead, false),
        (6, ServerState::Left, true),
        (6, ServerState::Dead, false),
    ] {
        let received = entry(3, incarnation, state);
        assert_eq!(!receive(&mut table, at(1), received).is_empty(), news, "{received:?}");
    }
    assert_eq!(table.entry(at(1), 3), Some(entry(3, 6, ServerState::Left)));
}

#[test]
fn a_neighbour_that_is_lost_is_dead_and_one_that_is_demoted_is_not() {
    for (reason, dead) in [
        (Reason::Lost(Why::Broken), true),
        (Reason::Lost(Why::Closed), true),
        (Reason::Silent, true),
        (Reason::Demoted, false),
        (Reason::Left, false),
        (Reason::Lost(Why::QueueFull), false),
    ] {
        let mut table = table();
        let sent = table.link_down(at(1), Peer(1), reason);
        assert_eq!(sent, dead.then_some(entry(1, 1, ServerState::Dead)), "{reason}");
        assert_eq!(alive(&table).contains(&1), !dead);
    }
}

#[test]
fn losing_the_link_to_an_earlier_incarnation_does_not_mark_a_restarted_server_dead() {
    let mut table = table();
    receive(&mut table, at(1), entry(2, 2, ServerState::Alive));
    assert_eq!(table.link_down(at(1), Peer(2), Reason::Silent), None);
    assert_eq!(alive(&table), [0, 1, 2]);
}

#[test]
fn a_server_refutes_its_own_death_with_a_later_incarnation() {
    let mut table = table();
    for (received, refuted) in [(1, true), (1, false), (7, true)] {
        let dead = [entry(1, 1, ServerState::Alive), entry(0, received, ServerState::Dead)];
        assert_eq!(table.received(at(1), Peer(1), &dead), (vec![], refuted));
    }
    assert_eq!(table.own(at(1)), entry(0, 8, ServerState::Alive));
}

#[test]
fn a_server_silent_for_three_refreshes_counts_as_dead() {
    let mut table = table();
    table.refreshed(at(4), 1, 1, REFRESH);
    for seconds in 0..=18 {
        table.timeout(at(seconds));
        assert_eq!(alive(&table).contains(&2), seconds <= 15, "at {seconds}");
    }
    assert_eq!(alive(&table), [0, 1]);
    table.refreshed(at(18), 2, 1, REFRESH);
    assert_eq!(alive(&table), [0, 1, 2], "it is alive again after a refresh");
    for seconds in 19..60 {
        table.timeout(at(seconds));
    }
    assert_eq!(table.entry(at(60), 2), None, "the entry eventually expires");
    assert_eq!(alive(&table), [0]);
}

#[test]
fn the_refresh_interval_grows_with_the_number_of_servers() {
    for (servers, seconds) in [(250, 5), (1_000, 20), (7_000, 140)] {
        let mut table = table();
        let log_throttle = Duration::from_secs(1_000);
        let others = (1..servers)
            .map(|number| ServerEntry { refresh: log_throttle, ..entry(number, 1, ServerState::Alive) });
        table.received(at(1), Peer(1), &others.collect::<Vec<ServerEntry>>());
        let sent: Vec<(u64, ServerEntry)> =
            (1..=700).filter_map(|second| Some((second, table.timeout(at(second))?))).collect();
        let refresh = Duration::from_secs(seconds);
        assert!(sent.iter().all(|sent| sent.1 == ServerEntry { refresh, ..entry(0, 1, ServerState::Alive) }));
        let intervals: Vec<u64> = sent.windows(2).map(|sent| sent[1].0 - sent[0].0).collect();
        // The first interval after the table has grown is shorter, because the servers stagger their
        // refreshes.
        assert!(
            intervals[0] <= seconds && intervals[1..].iter().all(|interval| *interval == seconds),
            "{intervals:?}"
        );
        assert!(intervals.len() >= 4, "{intervals:?}");
    }
}

#[test]
fn a_server_with_a_longer_refresh_interval_gets_a_longer_timeout() {
    let mut table = table();
    table.refreshed(at(0), 3, 1, Duration::from_secs(140));
    for seconds in 0..=420 {
        table.timeout(at(seconds));
        assert!(alive(&table).contains(&3), "at {seconds}");
    }
    for seconds in 421..=423 {
        table.timeout(at(seconds));
    }
    assert!(!alive(&table).contains(&3));
    table.refreshed(at(424), 3, 1, Duration::MAX);
    table.timeout(at(5_000));
    assert!(!alive(&table).contains(&3), "the announced interval is capped");
}

#[test]
fn forwarding_an_entry_preserves_its_age() {
    let mut table = table();
    assert_eq!(receive(&mut table, at(20), old(entry(3, 1, ServerState::Alive), 14)).len(), 1);
    table.timeout(at(21));
    assert!(alive(&table).contains(&3));
    table.timeout(at(23));
    assert!(!alive(&table).contains(&3));
    assert_eq!(receive(&mut table, at(40), old(entry(4, 1, ServerState::Alive), 16)), []);
    assert!(!alive(&table).contains(&4));
    let sent = table.link_up(at(23), Peer(7));
    assert!(sent.iter().all(|entry| entry.number != 3), "{sent:?}");
}

#[test]
fn a_death_is_forwarded_until_it_is_forgotten() {
    let mut table = table();
    receive(&mut table, at(0), entry(3, 1, ServerState::Dead));
    table.timeout(at(20));
    assert!(table.link_up(at(20), Peer(7)).contains(&old(entry(3, 1, ServerState::Dead), 20)));
    table.timeout(at(31));
    assert_eq!(table.entry(at(31), 3), None);
}

#[test]
fn a_server_marked_dead_that_sends_a_refresh_is_told_at_most_once_per_interval() {
    let mut table = table();
    receive(&mut table, at(10), entry(3, 1, ServerState::Dead));
    assert_eq!(table.refreshed(at(11), 3, 1, REFRESH), Some(old(entry(3, 1, ServerState::Dead), 1)));
    assert_eq!(table.refreshed(at(12), 3, 1, REFRESH), None);
    assert_eq!(table.refreshed(at(17), 3, 2, REFRESH), None, "a later incarnation");
    assert!(alive(&table).contains(&3));
}

#[test]
fn a_server_that_leaves_is_not_alive_until_it_comes_back() {
    let mut table = table();
    table.leave(at(1));
    assert_eq!(table.own(at(1)), entry(0, 1, ServerState::Left));
    assert_eq!(table.timeout(at(20)), None, "it sends no refresh");
    assert_eq!(alive(&table).first(), None);
    table.link_up(at(21), Peer(7));
    assert_eq!(table.own(at(21)), entry(0, 2, ServerState::Alive));
}

#[test]
fn an_incarnation_that_is_too_far_ahead_is_ignored() {
    let mut table = table();
    let last = [
        entry(1, 1, ServerState::Alive),
        entry(0, u64::MAX, ServerState::Dead),
        entry(2, u64::MAX, ServerState::Dead),
    ];
    assert_eq!(table.received(at(1), Peer(1), &last), (vec![], false));
    assert_eq!(alive(&table), [0, 1, 2]);
}

#[test]
fn a_new_server_does_not_revive_silent_ones() {
    let mut service = Service::new(Peer(0), 0, 1, ServiceOptions::default());
    let mut out = Sends::default();
    let mut tell = |service: &mut Service<Peer>, seconds, input| {
        service.handle(at(seconds), input, &mut out);
        out.drain().collect::<Vec<_>>()
    };
    for peer in [1, 2] {
        tell(&mut service, 1, LayerInput::LinkUp(Peer(peer)));
    }
    let entries = [entry(1, 1, ServerState::Alive), old(entry(7, 1, ServerState::Alive), 14)].into();
    let message = ServiceMessage::Entries(entries);
    let sent = tell(&mut service, 1, LayerInput::Message { from: Peer(1), message });
    let [(Peer(2), ServiceMessage::Entries(passed_on))] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(passed_on[2..], [old(entry(7, 1, ServerState::Alive), 14)]);
    assert!(service.alive().any(|number| number == 7));
    for seconds in 2..5 {
        tell(&mut service, seconds, LayerInput::Timeout);
    }
    assert!(service.alive().all(|number| number != 7));
}

proptest! {
    #[test]
    fn the_order_of_entries_does_not_matter(
        entries in prop::collection::vec((1..4_u16, 0..4_u64, 0..3_u8), 1..12), seed: u64
    ) {
        let state = |state| [ServerState::Alive, ServerState::Dead, ServerState::Left][usize::from(state)];
        let mut entries: Vec<ServerEntry> =
            entries.into_iter().map(|(number, incarnation, kind)| entry(number, incarnation, state(kind))).collect();
        let table = |entries: &[ServerEntry]| {
            let mut table = ServerTable::<Peer>::new(0, 1, REFRESH);
            for entry in entries {
                table.received(at(1), Peer(1), &[*entry]);
            }
            (1..4).map(|number| table.entry(at(1), number)).collect::<Vec<_>>()
        };
        let one = table(&entries);
        Rng::new(seed).shuffle(&mut entries);
        prop_assert_eq!(one, table(&entries));
    }

    #[test]
    fn messages_round_trip(
        entries in prop::collection::vec((any::<u16>(), any::<u64>(), 0..3_u8, any::<u32>(), any::<u32>()), 0..20)
    ) {
        let state = |state| [ServerState::Alive, ServerState::Dead, ServerState::Left][usize::from(state)];
        let entries = entries.into_iter().map(|(number, incarnation, kind, age_ms, refresh_ms)| ServerEntry {
            number,
            incarnation,
            state: state(kind),
            age: Duration::from_millis(age_ms.into()),
            refresh: Duration::from_millis(refresh_ms.into()),
        });
        let message = ServiceMessage::<Peer>::Entries(entries.collect());
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        prop_assert_eq!(ServiceMessage::decode(Port(0), &bytes), Ok(message));
    }

    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(mut bytes: Vec<u8>, tag in 0..4_u8) {
        let _ = ServiceMessage::<Peer>::decode(Port(0), &bytes);
        bytes.insert(0, tag);
        let _ = ServiceMessage::<Peer>::decode(Port(0), &bytes);
    }

    #[test]
    fn no_message_from_a_neighbour_marks_this_server_as_dead(
        sent in prop::collection::vec((0..3_u16, any::<u64>(), 0..3_u8, any::<u32>(), any::<u32>()), 0..40)
    ) {
        let mut service = Service::new(Peer(0), 0, 1, ServiceOptions::default());
        let mut out = Sends::default();
        service.handle(Time::ZERO, LayerInput::LinkUp(Peer(1)), &mut out);
        for (number, incarnation, kind, age_ms, refresh_ms) in sent {
            let state = [ServerState::Alive, ServerState::Dead, ServerState::Left][usize::from(kind)];
            let [age, refresh] = [age_ms, refresh_ms].map(|ms| Duration::from_millis(ms.into()));
            let entry = ServerEntry { number, incarnation, state, age, refresh };
            let message = ServiceMessage::Entries([entry].into());
            service.handle(at(1), LayerInput::Message { from: Peer(1), message }, &mut out);
            prop_assert_eq!(service.alive().next(), Some(0));
        }
        service.handle(at(1), LayerInput::LinkDown(Peer(1), Reason::Silent), &mut out);
        prop_assert_eq!(service.alive().next(), Some(0));
    }
}

// Tests on whole networks.

fn network(count: usize) -> Network<Service<Peer>> {
    let number = |peer: Peer| u16::try_from(peer.0).unwrap();
    Network::new(count, |peer| Service::new(peer, number(peer), 1, ServiceOptions::default()))
}

fn assert_alive(network: &Network<Service<Peer>>, among: impl Fn(usize) -> bool, expected: &SortedSet<u16>) {
    for (number, service) in network.sim.nodes().filter(|(number, _)| among(*number)) {
        let alive: SortedSet<u16> = service.alive().collect();
        assert_eq!(alive, *expected, "at {number}");
    }
}

#[test]
fn all_servers_list_each_other_soon_after_their_links_are_up_and_keep_doing_so() {
    let mut network = network(40);
    network.link_at_random(2, &mut Rng::new(1));
    network.run(Duration::from_millis(50));
    assert_alive(&network, |_| true, &(0..40).collect());
    network.run(Duration::from_secs(60));
    assert_alive(&network, |_| true, &(0..40).collect());
}

#[test]
fn a_crash_is_known_everywhere_as_soon_as_a_neighbour_has_noticed() {
    let mut network = network(40);
    network.link_at_random(3, &mut Rng::new(2));
    network.run(Duration::from_secs(10));
    (10..20).for_each(|node| network.cut_off(node));
    network.run(Duration::from_millis(50));
    let expected = (0..40).filter(|number| !(10..20).contains(number)).collect();
    assert_alive(&network, |number| !(10..20).contains(&number), &expected);
}

#[test]
fn a_server_that_only_lost_a_link_is_alive_again_at_once() {
    let mut network = network(20);
    network.link_at_random(2, &mut Rng::new(3));
    network.run(Duration::from_secs(10));
    let other = network.sim.neighbours(5)[0];
    network.unlink(5, other, Reason::Lost(Why::Broken));
    network.run(Duration::from_millis(50));
    assert_alive(&network, |_| true, &(0..20).collect());
    assert!(network.sim.node(5).counters().contains(&("own_deaths_refuted", 1)));
}

#[test]
fn after_a_partition_all_servers_know_each_other_again() {
    for seconds in [1, 10, 20, 28, 40, 100] {
        let mut network = network(20);
        for node in 0..20 {
            network.link(node, node / 10 * 10 + (node + 1) % 10);
        }
        network.link(3, 14);
        network.link(4, 15);
        network.run(Duration::from_secs(10));
        network.unlink(3, 14, Reason::Silent);
        network.unlink(4, 15, Reason::Demoted);
        network.run(Duration::from_secs(seconds));
        if seconds >= 20 {
            assert_alive(&network, |number| number < 10, &(0..10).collect());
        }
        network.link(7, 18);
        network.run(Duration::from_secs(6));
        assert_alive(&network, |_| true, &(0..20).collect());
    }
}

#[test]
fn a_server_that_leaves_is_removed_at_once() {
    let mut network = network(10);
    network.link_at_random(2, &mut Rng::new(4));
    network.run(Duration::from_secs(3));
    network.act(4, Service::leave);
    network.run(Duration::from_millis(50));
    assert_alive(&network, |_| true, &(0..10).filter(|number| *number != 4).collect());
}

#[test]
fn broadcasts_are_delivered_unchanged() {
    let mut network = network(10);
    network.link_at_random(2, &mut Rng::new(5));
    network.run(Duration::from_secs(7));
    for text in ["one", "", "three"] {
        network.act(4, |service, now, out| service.broadcast(now, text.as_bytes(), out)).expect("short");
        network.run(Duration::from_secs(6));
    }
    for number in 0..10 {
        let mut received = Vec::new();
        while let Some(news) = network.sim.node_mut(number).next_event() {
            if let OverlayEvent::Delivered(delivered) = news {
                received.push(delivered.payload);
            }
        }
        let expected: &[&str] = if number == 4 { &[] } else { &["one", "", "three"] };
        assert_eq!(received, expected, "at {number}");
    }
}

#[test]
fn a_payload_of_the_maximum_size_is_delivered() {
    let mut network = network(2);
    network.link(0, 1);
    let (longest, longer) = (vec![7; 1 << 20], vec![7; (1 << 20) + 1]);
    network.act(0, |service, now, out| service.broadcast(now, &longest, out)).expect("not too long");
    network.act(0, |service, now, out| service.broadcast(now, &longer, out)).expect_err("too long");
    network.run(Duration::from_secs(1));
    let news = std::iter::from_fn(|| network.sim.node_mut(1).next_event());
    let lengths: Vec<usize> = news
        .filter_map(|news| match news {
            OverlayEvent::Delivered(delivered) => Some(delivered.payload.len()),
            _ => None,
        })
        .collect();
    assert_eq!(lengths, [1 << 20]);
}
