//! Tests the group directory.

use std::time::Duration;

use ovid_agent::sorted::SortedSet;
use ovid_sim::tiers;

use super::network::Network;
use crate::dht::store::KEY_RECORDS_MAX;
use crate::dht::{DhtError, DhtEvent};

impl Network {
    fn groups(&mut self, reader: usize) -> SortedSet<String> {
        let now = self.sim.now;
        let list = self.node(reader).groups(now).expect("there is room");
        self.run(Duration::from_secs(60));
        assert!(
            self.events.contains(&(reader, DhtEvent::Done { search: list })),
            "the directory read did not finish"
        );
        let names = self.events.iter().filter_map(|(_, event)| match event {
            DhtEvent::Groups { search, names } if *search == list => Some(names.clone()),
            _ => None,
        });
        names.flatten().collect()
    }
}

#[test]
fn every_follower_sees_the_few_groups_of_a_small_network() {
    let mut network = Network::new(5);
    assert_eq!(network.groups(3), SortedSet::new());
    for (follower, name) in [(0, "mercury"), (1, "mercury"), (2, "venus"), (3, "ümlaut & <b>")] {
        let now = network.sim.now;
        network.node(follower).list_group(now, name).expect("a valid name");
    }
    network.run(Duration::from_secs(60));
    let expected = ["mercury", "venus", "ümlaut & <b>"].map(str::to_owned);
    assert_eq!(network.groups(4), expected.clone().into());
    let now = network.sim.now;
    network.node(2).unlist_group(now, "venus");
    network.node(1).unlist_group(now, "mercury");
    network.run(Duration::from_secs(60));
    assert_eq!(network.groups(4), [expected[0].clone(), expected[2].clone()].into());
    assert_eq!(network.node(2).list_group(now, ""), Err(DhtError::GroupName));
}

#[test]
fn a_node_can_list_more_groups_than_it_has_slots_per_key() {
    let mut network = Network::new(12);
    let names: SortedSet<String> = (0..30).map(|number| format!("group {number}")).collect();
    for name in &names {
        let now = network.sim.now;
        network.node(1).list_group(now, name).expect("a valid name");
        network.run(Duration::from_secs(3));
    }
    network.run(Duration::from_secs(60));
    let missing: Vec<String> = names.difference(&network.groups(7)).cloned().collect();
    assert_eq!(missing, Vec::<String>::new());
}

#[test]
#[ignore = "slow, so a release runs it"]
fn the_directory_grows_with_the_number_of_groups_and_no_key_has_many_records() {
    let mut network = Network::new(30);
    let names: SortedSet<String> =
        (0..tiers::size(150, 600)).map(|number| format!("group {number}")).collect();
    for (number, name) in names.iter().enumerate() {
        let now = network.sim.now;
        network.node(number % 30).list_group(now, name).expect("a valid name");
        if number % 10 == 0 {
            network.run(Duration::from_secs(2));
        }
    }
    // The first names move to deeper leaves when their publishers recheck the tree.
    network.run(Duration::from_secs(tiers::size(700, 1_500)));
    let missing: Vec<String> = names.difference(&network.groups(7)).cloned().collect();
    assert_eq!(missing, Vec::<String>::new());
    for (number, node) in network.sim.nodes() {
        let most = node.store.largest();
        assert!(most < KEY_RECORDS_MAX * 3 / 4, "node {number} has {most} records of a key");
    }
}

#[test]
fn a_group_with_many_followers_is_listed_by_a_few() {
    let mut network = Network::new(30);
    for follower in 0..30 {
        let now = network.sim.now;
        network.node(follower).list_group(now, "mercury").expect("a valid name");
        network.run(Duration::from_secs(10));
    }
    assert_eq!(network.groups(7), ["mercury".to_owned()].into());
    let publishers = network.sim.nodes().filter(|(_, node)| !node.publications.is_empty()).count();
    assert!((2..=4).contains(&publishers), "{publishers} followers list it");
}
