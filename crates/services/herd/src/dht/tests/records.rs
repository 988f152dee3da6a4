//! Tests record lifetimes, updates and storage limits.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::{Calendar, Time};

use super::network::{HOUR, Network, UNIX_MS, address};
use crate::dht::id::Id;
use crate::dht::keys::{NodeKey, Scheme};
use crate::dht::packet::Outcome;
use crate::dht::record::Record;
use crate::dht::store::{KEY_RECORDS_MAX, PUBLISHER_RECORDS_MAX, RECORDS_MAX, Store};
use crate::dht::{DhtError, DhtEvent, DhtSettings};

const KEY: &[u8] = b"key";

#[test]
fn a_value_is_republished_until_its_publisher_dies() {
    let mut network = Network::new(12);
    let key = Id::of("test", KEY);
    network.publish(1, key, "value");
    network.run(HOUR * 3);
    assert!(network.find(5, key).contains("value"), "the value is republished");
    network.sim.kill(1);
    network.run(HOUR + Duration::from_secs(60));
    assert!(network.find(5, key).is_empty(), "replication does not extend the lifetime");
}

#[test]
fn a_withdrawn_value_disappears_and_replication_does_not_restore_it() {
    let mut network = Network::new(20);
    let key = Id::of("test", KEY);
    network.publish(1, key, "value");
    let sleeper = network.holders(key)[0];
    let now = network.sim.now;
    network.node(1).withdraw(now, key, 0);
    network.run(Duration::from_secs(5));
    assert_eq!(network.holders(key), Vec::<usize>::new());
    network.sim.kill(sleeper);
    network.start(sleeper);
    network.run(Duration::from_secs(60));
    assert!(network.find(7, key).is_empty());
}

#[test]
fn a_key_has_the_values_of_many_publishers() {
    let mut network = Network::new(20);
    let key = Id::of("test", KEY);
    for (number, value) in ["a", "b", "c", "d", "e", "f"].into_iter().enumerate() {
        network.publish(number, key, value);
    }
    assert_eq!(network.find(9, key).len(), 6);
}

#[test]
fn a_search_gets_more_values_than_one_packet_carries() {
    let mut network = Network::new(40);
    let key = Id::of("test", KEY);
    for number in 0..40 {
        let now = network.sim.now;
        let value = Bytes::from(vec![b'0' + u8::try_from(number).expect("few"); 300]);
        network.node(number).publish(now, key, 0, value, HOUR).expect("a valid value");
    }
    network.run(Duration::from_secs(20));
    let reader = network.closest(key, 40)[15];
    assert_eq!(network.find(reader, key).len(), 40);
}

#[test]
fn nodes_that_keep_no_records_of_a_key_find_long_values_too() {
    let mut network = Network::new(40);
    for len in [60, 90, 300, 512] {
        let (now, key) = (network.sim.now, Id::of("test", &[u8::try_from(len % 251).expect("a byte")]));
        network.node(1).publish(now, key, 0, vec![b'x'; len].into(), HOUR).expect("a valid value");
        network.run(Duration::from_secs(5));
        for reader in [15, 20, 39].map(|rank| network.closest(key, 40)[rank]) {
            assert_eq!(network.find(reader, key), ["x".repeat(len)].into(), "{len} bytes, node {reader}");
        }
    }
}

#[test]
fn a_node_that_lies_about_a_records_timestamp_does_not_block_updates() {
    let next_year = UNIX_MS + 365 * 24 * 3_600_000;
    for published_ms in [next_year, u64::MAX] {
        let mut network = Network::new(20);
        let key = Id::of("test", KEY);
        let liar = network.closest(key, 8).into_iter().find(|node| *node != 1).expect("there are eight");
        network.liars.insert(liar, Outcome::Outdated { published_ms });
        network.publish(1, key, "old");
        network.publish(1, key, "new");
        assert!(network.holders(key).len() >= 6);
        assert_eq!(network.find(9, key), ["new".to_owned()].into());
    }
}

#[test]
fn a_publisher_backs_off_for_a_full_key_but_not_for_busy_nodes() {
    for (outcome, tries) in [(Outcome::Full, 1..=1), (Outcome::Busy, 40..=80)] {
        let mut network = Network::new(12);
        let key = Id::of("test", KEY);
        network.liars = (0..12).filter(|node| *node != 1).map(|node| (node, outcome)).collect();
        network.publish(1, key, "value");
        network.run(Duration::from_secs(300));
        let is_try = |(_, event): &&(usize, DhtEvent)| matches!(event, DhtEvent::Published { copies: 0, .. });
        let count = network.events.iter().filter(is_try).count();
        assert!(tries.contains(&count), "{count} tries if nodes say {outcome:?}");
        let now = network.sim.now;
        network.node(1).withdraw(now, key, 0);
        network.run(Duration::from_secs(10));
        assert_eq!(network.node(1).publications.is_empty(), outcome == Outcome::Full);
    }
}

#[test]
fn a_publisher_whose_clock_was_set_back_or_is_wrong_can_still_change_its_value() {
    let mut network = Network::new(12);
    let key = Id::of("test", KEY);
    network.publish(1, key, "old");
    for (clock_ms, value) in
        [(UNIX_MS - 100_000_000, "yesterday"), (UNIX_MS - 30_000, "now"), (UNIX_MS * 2, "future")]
    {
        network.sim.kill(1);
        let mut settings = DhtSettings::new(vec![address(0)], Calendar::new(clock_ms));
        (settings.scheme, settings.puzzle_bits) = (Scheme::StandIn, 0);
        network.start_with(1, settings);
        network.run(Duration::from_secs(10));
        network.publish(1, key, value);
        network.run(Duration::from_secs(30));
        assert_eq!(network.find(5, key).into_iter().collect::<Vec<_>>(), [value]);
    }
}

#[test]
fn a_node_that_restarts_with_its_key_gets_its_records_back() {
    let mut network = Network::new(12);
    let key = Id::of("test", KEY);
    network.publish(1, key, "value");
    let holder = network.holders(key).into_iter().find(|holder| *holder > 1).expect("there are eight");
    network.sim.kill(holder);
    network.start(holder);
    network.run(Duration::from_secs(20));
    assert!(network.holders(key).contains(&holder));
}

#[test]
fn a_node_that_moves_is_found_at_its_new_address_and_learns_it() {
    let mut network = Network::new(12);
    let (new, id) = (([77, 0, 0, 1], 7_946).into(), network.node(5).id());
    network.addresses[5] = new;
    network.run(Duration::from_secs(120));
    assert!(network.events.contains(&(5, DhtEvent::SeenAt { address: new })));
    let known = (0..12).filter(|other| *other != 5).filter(|other| {
        let contact = network.sim.node(*other).table.closest(id, 1);
        contact.first().is_some_and(|contact| contact.short_id == id.short_id() && contact.address == new)
    });
    assert!(known.count() >= 8);
}

#[test]
fn invalid_values_are_rejected_immediately() {
    let mut network = Network::new(1);
    let (now, key) = (network.sim.now, Id::of("test", KEY));
    let mut publish =
        |slot, len, lifetime| network.node(0).publish(now, key, slot, vec![0; len].into(), lifetime);
    assert_eq!(publish(0, 0, HOUR), Err(DhtError::Length(0)));
    assert_eq!(publish(0, 513, HOUR), Err(DhtError::Length(513)));
    assert_eq!(publish(8, 1, HOUR), Err(DhtError::Slot));
    assert_eq!(publish(0, 1, HOUR * 25), Err(DhtError::Lifetime));
    assert_eq!(publish(7, 512, HOUR * 24), Ok(()));
}

fn record(publisher: usize, slot: u8) -> Record {
    let mut seed = [1; 32];
    seed[..8].copy_from_slice(&(publisher as u64).to_be_bytes());
    let key = NodeKey::find(Scheme::StandIn, 0, seed);
    Record::new(Id::ZERO, slot, Bytes::from_static(b"x"), UNIX_MS, HOUR, &key)
}

const LATER: Time = Time::from_nanos(3_600_000_000_000);

#[test]
fn a_full_key_keeps_a_random_sample_that_differs_from_node_to_node() {
    let key = Id::of("test", KEY);
    let samples = [1, 2].map(|salt| {
        let mut store = Store::new(Id::ZERO, salt);
        (0..1_000).for_each(|publisher| {
            store.insert(key, record(publisher, 0), LATER, Vec::new());
        });
        assert_eq!(store.len(), KEY_RECORDS_MAX);
        let kept = |publisher: &usize| {
            let publisher = record(*publisher, 0).publisher;
            store.records(Time::ZERO, key).any(|record| record.publisher == publisher)
        };
        (0..1_000).filter(kept).collect::<Vec<usize>>()
    });
    let late = samples[0].iter().filter(|publisher| **publisher >= 500).count();
    assert!((40..90).contains(&late), "{late} records come from the later half of the publishers");
    let both = samples[0].iter().filter(|publisher| samples[1].contains(publisher)).count();
    assert!(both < KEY_RECORDS_MAX / 2, "{both} records are in both samples");
}

#[test]
fn a_full_node_evicts_records_of_the_largest_publishers() {
    let near = |number: usize| {
        let mut bytes = [0; 32];
        bytes[8..16].copy_from_slice(&(number as u64).to_be_bytes());
        Id::new(bytes)
    };
    let far = |number: usize| Id::of("test", &number.to_be_bytes());
    let mut store = Store::new(Id::ZERO, 1);
    for publisher in 0..1_000 {
        assert_eq!(store.insert(far(publisher), record(publisher, 0), LATER, Vec::new()), Outcome::Kept);
    }
    for flooder in 1_000..1_005 {
        let record = record(flooder, 0);
        for number in 0..PUBLISHER_RECORDS_MAX {
            assert_eq!(store.insert(near(number), record.clone(), LATER, Vec::new()), Outcome::Kept);
        }
        if flooder == 1_000 {
            let one_more = near(PUBLISHER_RECORDS_MAX);
            assert_eq!(store.insert(one_more, record, LATER, Vec::new()), Outcome::Full);
        }
    }
    assert!((RECORDS_MAX * 15 / 16..=RECORDS_MAX).contains(&store.len()));
    let count = |key| store.records(Time::ZERO, key).count();
    assert!(
        (0..1_000).all(|publisher| count(far(publisher)) == 1),
        "a flood has pushed out records of others"
    );
    assert_eq!(
        (count(near(0)), count(near(PUBLISHER_RECORDS_MAX - 1))),
        (5, 1),
        "the farthest keys are evicted first"
    );
    store.expire(LATER);
    assert_eq!(store.len(), 0);
}
