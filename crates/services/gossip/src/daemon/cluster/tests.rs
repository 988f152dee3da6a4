//! Tests with members that exchange packets in memory. `sim.rs` tests whole daemons under more kinds of
//! fault.

mod network;

use std::time::Duration;

use network::Network;

use ovid_sim::tiers;

use super::keys::Key;
use super::*;

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

#[test]
fn members_find_each_other_through_one_contact() {
    let mut network = Network::of(1, 20);
    let joined = network.time_until(seconds(5.0), |network| network.agree_on(20)).expect("all joined");
    assert!(joined < seconds(2.0), "{joined:?}");
}

#[test]
fn all_members_detect_a_failure_without_false_positives() {
    for seed in 0..tiers::size(2, 20) {
        let mut network = Network::joined(seed, 30);
        network.sim.kill(7);
        let time = network.time_until(seconds(10.0), |network| network.all_know(7, MemberState::Failed));
        assert!(time.is_some_and(|time| time < seconds(3.5)), "seed {seed}: {time:?}");
        assert_eq!(network.false_deaths, 0, "seed {seed}");
    }
}

#[test]
fn a_member_that_was_paused_comes_back() {
    let mut network = Network::joined(3, 10);
    network.sim.pause(4, seconds(20.0));
    network.run(seconds(15.0));
    assert!(network.all_know(4, MemberState::Failed));
    let back = network.time_until(seconds(20.0), |network| network.agree_on(10));
    assert!(back.is_some(), "{network:?}");
}

#[test]
fn a_partition_heals_after_any_time() {
    for minutes in tiers::sample([1.0, 100.0]) {
        let mut network = Network::joined(5, 12);
        network.sim.partition(|member| member < 5);
        network.run(seconds(60.0 * minutes));
        assert_eq!(network.alive_for(0), 5);
        assert_eq!(network.alive_for(11), 7);
        network.sim.heal();
        let time = network.time_until(seconds(60.0), |network| network.agree_on(12));
        assert!(time.is_some(), "after {minutes} minutes: {network:?}");
    }
}

#[test]
fn an_isolated_member_causes_no_false_positives_in_others() {
    let mut network = Network::joined(6, 20);
    network.sim.partition(|member| member == 0);
    network.run(seconds(45.0));
    network.watch_for_false_deaths(|member| member != 0);
    network.sim.heal();
    assert!(network.time_until(seconds(30.0), |network| network.agree_on(20)).is_some(), "{network:?}");
    assert_eq!(network.false_deaths, 0);
}

#[test]
fn a_member_finds_the_others_after_all_of_them_have_restarted() {
    for seed in 0..tiers::size(2, 20) {
        let mut network = Network::joined(seed, 20);
        // Restart all members except member 7. They get new ids, do not know member 7, and cannot decrypt the
        // packets that it addresses to their old ids.
        let others = || (0..20).filter(|member| *member != 7);
        others().for_each(|member| network.sim.kill(member));
        others().for_each(|member| network.start(member));
        let time = network.time_until(seconds(30.0), |network| network.agree_on(20));
        assert!(time.is_some_and(|time| time < seconds(6.0)), "seed {seed}: {time:?}");
    }
}

#[test]
fn items_of_any_size_reach_all_members_in_order() {
    let mut network = Network::joined(8, 10);
    let long = Bytes::from(vec![b'x'; ITEM_BYTES_MAX - 10]);
    for step in 0..50 {
        let now = network.sim.now;
        network.member(3).set(now, "count", format!("{step}")).expect("short");
        network.member(3).set(now, "long", long.slice(step..)).expect("just short enough");
        network.run(seconds(0.02));
    }
    let same = network.time_until(seconds(10.0), |network| network.agree_on(10));
    assert!(same.is_some(), "{network:?}");
    for member in 0..10 {
        let counts = network.values_of(member, "count");
        assert!(counts.is_sorted_by_key(|value| value.parse::<u32>().expect("a number")), "{counts:?}");
        assert_eq!(counts.last().map(String::as_str), Some("49"), "member {member}");
    }
    let now = network.sim.now;
    assert!(matches!(
        network.member(3).set(now, "long", vec![0; ITEM_BYTES_MAX]),
        Err(ItemError::TooLong(_))
    ));
}

#[test]
fn a_restarted_member_keeps_its_services_until_it_publishes_new_ones() {
    let mut network = Network::joined(9, 5);
    let now = network.sim.now;
    network.member(2).set(now, "service/web", "80").expect("short");
    network.member(2).set(now, "service/old", "1").expect("short");
    network.run(seconds(1.0));
    network.sim.kill(2);
    network.start(2);
    let now = network.sim.now;
    network.member(2).set(now, "service/web", "80").expect("short");
    assert!(network.time_until(seconds(5.0), |network| network.agree_on(5)).is_some(), "{network:?}");
    let id = network.member(0).member_named("2").expect("known");
    let items: Vec<String> =
        network.member(0).member(id).expect("known").items().map(|(key, _)| key.to_owned()).collect();
    assert_eq!(items, ["service/web"]);
    assert_eq!(network.values_of(0, "service/web"), ["80"], "unchanged, so it is not announced again");
}

#[test]
fn a_member_that_has_left_or_was_removed_stays_away_until_it_starts_again() {
    let mut network = Network::joined(10, 8);
    let now = network.sim.now;
    network.member(1).leave(now);
    network.run(seconds(1.0));
    network.sim.kill(1);
    assert!(network.all_know(1, MemberState::Left), "{network:?}");
    network.sim.kill(2);
    network.run(seconds(5.0));
    let now = network.sim.now;
    assert!(network.member(0).force_leave(now, "2", false));
    assert!(!network.member(0).force_leave(now, "nobody", false));
    network.run(seconds(60.0));
    assert!(network.all_know(2, MemberState::Left));
    network.start(2);
    assert!(network.time_until(seconds(10.0), |network| network.alive_for(7) == 7).is_some());
}

#[test]
fn pruning_removes_a_member_everywhere_whether_it_has_failed_or_left() {
    let mut network = Network::joined(1, 5);
    let now = network.sim.now;
    network.member(1).leave(now);
    network.run(seconds(1.0));
    network.sim.kill(1);
    network.sim.kill(2);
    network.run(seconds(20.0));
    let now = network.sim.now;
    assert!(["1", "2"].iter().all(|name| network.member(0).force_leave(now, name, true)));
    network.run(seconds(90.0));
    assert_eq!([0, 3, 4].map(|member| network.member(member).members().count()), [3; 3]);
}

#[test]
fn stale_gossip_does_not_resurrect_a_member_that_has_left() {
    for seed in 0..tiers::size(2, 20) {
        let mut network = Network::joined(seed, 12);
        let now = network.sim.now;
        network.member(9).set(now, "event/1", "x").expect("short");
        network.run(seconds(1.0));
        // The partition cuts off three members, so they miss the announcement that member 9 has left.
        network.sim.partition(|member| member < 3);
        network.run(seconds(8.0));
        let now = network.sim.now;
        network.member(9).leave(now);
        network.run(seconds(1.5));
        network.sim.kill(9);
        network.run(seconds(30.0));
        network.sim.heal();
        network.run(seconds(20.0));
        assert!(network.all_know(9, MemberState::Left), "seed {seed}: {network:?}");
        for member in (0..12).filter(|member| *member != 9) {
            assert_eq!(network.values_of(member, "event/1"), ["x"], "seed {seed}, member {member}");
        }
    }
}

#[test]
fn names_are_unique() {
    let mut network = Network::joined(11, 4);
    network.start_as(4, "2");
    network.run(seconds(3.0));
    assert!(network.name_taken.contains(&4));
    assert_eq!(network.alive_for(0), 4);
    assert!(network.all_know(2, MemberState::Alive));
}

#[test]
fn replayed_and_forged_packets_change_nothing() {
    let mut network = Network::joined(12, 5);
    network.recorded = Some(Vec::new());
    network.run(seconds(5.0));
    let recorded = network.recorded.take().expect("it was set");
    assert!(recorded.len() > 50);
    network.sim.kill(3);
    network.run(seconds(8.0));
    let digest = network.member(0).digest();
    for (to, from, mut packet) in recorded {
        let now = network.sim.now;
        for member in [to, 0, 1].into_iter().filter(|member| *member != 3) {
            network.member(member).received(now, from, &mut packet.clone());
        }
        packet[20] ^= 1;
        assert!(!network.member(0).received(now, from, &mut packet));
    }
    assert_eq!(network.member(0).digest(), digest);
    network.run(seconds(5.0));
    assert!(network.all_know(3, MemberState::Failed));
}

#[test]
fn keys_are_rotated_without_losing_a_member() {
    let mut network = Network::joined(13, 6);
    let (old, new) = (network::KEY, Key::new([9; 32]));
    for keys in [Keyring::new(old, [new]), Keyring::new(new, [old]), Keyring::new(new, [])] {
        for member in 0..6 {
            network.member(member).use_keys(keys.clone());
            network.run(seconds(0.5));
        }
    }
    network.run(seconds(5.0));
    assert!(network.agree_on(6));
    assert_eq!(network.false_deaths, 0);
}

#[test]
fn a_failed_connection_is_reported_only_if_the_member_still_answers_probes() {
    let mut network = Network::joined(14, 3);
    let address = |network: &mut Network, member| network.member(member).record().address;
    let (blocked, crashed) = (address(&mut network, 1), address(&mut network, 2));
    network.sim.kill(2);
    for _ in 0..8 {
        let now = network.sim.now;
        network.member(0).stream_failed(now, blocked, "timed out");
        network.member(0).stream_failed(now, crashed, "refused");
        assert!(network.member(0).problems(now).iter().all(|problem| !problem.text.contains("refused")));
        network.run(seconds(0.5));
    }
    let now = network.sim.now;
    let problems = network.member(0).problems(now);
    assert!(matches!(&problems[..], [one] if one.text.contains(&blocked.to_string())), "{problems:?}");
    network.member(0).stream_opened(blocked);
    assert_eq!(network.member(0).problems(now), []);
}

#[test]
fn an_isolated_member_of_a_large_cluster_holds_off_declaring_the_others_dead() {
    let mut network = Network::joined(15, 20);
    network.sim.partition(|member| member == 0);
    network.run(seconds(25.0));
    assert_eq!(network.alive_for(0), 20);
}

#[test]
fn an_isolated_member_of_three_causes_no_false_positives_in_the_others() {
    for seed in 0..20 {
        for time in [3.0, 6.0, 20.0] {
            let mut network = Network::joined(seed, 3);
            network.sim.partition(|member| member == 2);
            network.run(seconds(time));
            network.sim.heal();
            let pair_splits = |network: &Network| {
                let state = |one: usize, other: &str| {
                    let cluster = network.sim.node(one);
                    cluster.member_named(other).and_then(|id| cluster.member(id)).map(|view| view.state)
                };
                [state(0, "1"), state(1, "0")].contains(&Some(MemberState::Failed))
            };
            assert_eq!(network.time_until(seconds(20.0), pair_splits), None, "seed {seed}, {time} s");
            assert!(network.agree_on(3), "seed {seed}, {time} s: {network:?}");
        }
    }
}
