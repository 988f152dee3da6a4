//! Tests of the stream's size and configuration, and of servers that shut down.

use ovid_agent::Session;
use ovid_sim::Damage;
use serde_json::json;

use super::cluster::{Cluster, MEMBERS};
use super::{assert_trouble, filled};

/// A cluster whose rows hold only the start of each record, as if the rest had been overwritten.
fn overwriting(seed: u64, row_bytes_max: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, true);
    cluster.history.lock().unwrap().row_bytes_max = Some(row_bytes_max);
    cluster.settle();
    cluster
}

fn write(cluster: &mut Cluster, records: usize, bytes: usize) {
    for number in 0..records {
        cluster.world.command(MEMBERS[number % 3], Session(0), &bytes.to_string());
        cluster.run_ms(200);
    }
}

fn lose_all_disks(cluster: &mut Cluster) {
    for peer in MEMBERS {
        cluster.restart(peer, Some(Damage::Everything));
    }
    cluster.settle();
}

fn snapshots(cluster: &Cluster) -> u64 {
    MEMBERS.iter().map(|peer| cluster.counter(*peer, "jetstream_snapshots")).sum()
}

fn stream_bytes(cluster: &Cluster) -> usize {
    cluster.store.lock().unwrap().bytes()
}

#[test]
fn the_stream_follows_the_live_data_and_still_restores_members_without_disks() {
    let mut cluster = overwriting(1, 20);
    cluster.store.lock().unwrap().quota_bytes = Some(50_000);
    write(&mut cluster, 100, 3000);
    cluster.settle();
    assert!(stream_bytes(&cluster) < 20_000, "{}", stream_bytes(&cluster));
    lose_all_disks(&mut cluster);
    assert_eq!(cluster.history.lock().unwrap().records.len(), 100);
    assert_eq!(cluster.counter(MEMBERS[0], "jetstream_foreign"), 0);
}

#[test]
fn a_snapshot_of_several_parts_is_restored() {
    let mut cluster = overwriting(1, 150_000);
    write(&mut cluster, 2, 600_000);
    cluster.settle();
    cluster.run_ms(20_000);
    assert!((300_000..400_000).contains(&stream_bytes(&cluster)), "{}", stream_bytes(&cluster));
    for peer in MEMBERS {
        cluster.restart(peer, None);
    }
    cluster.settle();
    cluster.run_ms(5000);
    assert!(stream_bytes(&cluster) < 400_000 && snapshots(&cluster) == 0, "the stream needs no new snapshot");
    lose_all_disks(&mut cluster);
}

#[test]
fn the_stream_alone_has_all_records_wherever_trimming_is_interrupted() {
    for seed in 0..std::env::var("SEEDS").map_or(3, |seeds| seeds.parse().unwrap()) {
        println!("seed {seed}");
        let mut cluster = overwriting(seed, 100);
        cluster.store.lock().unwrap().fault_percent = 5;
        for _ in 0..12 {
            write(&mut cluster, 5, 2500);
            let pause = cluster.rng.below(1000);
            cluster.run_ms(pause);
            for peer in MEMBERS {
                let damage = (cluster.rng.below(4) > 0).then_some(Damage::Everything);
                cluster.restart(peer, damage);
            }
            cluster.settle();
        }
        assert!(!cluster.store.lock().unwrap().messages.contains_key(&1), "the stream was never trimmed");
    }
}

#[test]
fn a_full_stream_refuses_proposals_until_it_has_room() {
    let mut cluster = filled(true);
    cluster.store.lock().unwrap().quota_bytes = Some(10_000);
    cluster.ask(MEMBERS[0], "1");
    // The refusals continue while the member tries other connections.
    for _ in 0..8 {
        cluster.ask(MEMBERS[0], "1");
        let refusal = std::mem::take(&mut cluster.history.lock().unwrap().refusal);
        assert!(refusal.contains("the stream s is full (insufficient resources): raise"), "{refusal:?}");
    }
    assert!(cluster.store.lock().unwrap().messages.contains_key(&1), "a snapshot would save nothing");
    cluster.store.lock().unwrap().quota_bytes = None;
    cluster.settle();
    cluster.ask(MEMBERS[0], "1");
    assert_eq!(cluster.history.lock().unwrap().records.len(), 5);
}

#[test]
fn a_stream_that_could_not_be_purged_is_trimmed_later_even_if_it_is_full_and_has_no_leader() {
    let mut cluster = overwriting(1, 20);
    cluster.store.lock().unwrap().denies_purge = true;
    write(&mut cluster, 20, 3000);
    cluster.settle();
    assert_eq!((snapshots(&cluster), cluster.store.lock().unwrap().logins), (1, 3));
    for peer in MEMBERS {
        cluster.world.crash(peer);
    }
    let mut store = cluster.store.lock().unwrap();
    (store.denies_purge, store.quota_bytes) = (false, Some(50_000));
    drop(store);
    for peer in MEMBERS {
        cluster.restart(peer, None);
    }
    // The members crash between the purge and the snapshot.
    let is_purged = (0..20_000).any(|_| {
        cluster.run_ms(1);
        stream_bytes(&cluster) < 50_000
    });
    assert!(is_purged);
    for peer in MEMBERS {
        cluster.restart(peer, None);
    }
    cluster.settle();
    cluster.run_ms(3000);
    lose_all_disks(&mut cluster);
}

#[test]
fn a_stream_that_was_purged_by_hand_gets_a_snapshot_whatever_its_size() {
    let mut cluster = filled(true);
    cluster.store.lock().unwrap().messages.clear();
    for peer in MEMBERS {
        cluster.restart(peer, None);
    }
    cluster.settle();
    cluster.run_ms(5000);
    assert_eq!(snapshots(&cluster), 1);
    lose_all_disks(&mut cluster);
}

#[test]
fn a_limit_that_drops_messages_is_refused_even_if_it_is_added_later() {
    for limit in ["max_age", "max_msgs", "max_msgs_per_subject"] {
        let mut cluster = filled(true);
        let set = |cluster: &Cluster, value: i64| {
            cluster.store.lock().unwrap().config.as_mut().unwrap()[limit] = json!(value);
        };
        set(&cluster, 1);
        cluster.run_ms(10_000);
        assert_trouble(&mut cluster, MEMBERS[0], &format!("needs to have no `{limit}`"));
        set(&cluster, -1);
        cluster.settle();
    }
}

#[test]
fn the_size_limit_of_an_existing_stream_is_raised_but_never_lowered() {
    let mut cluster = filled(true);
    cluster.settings.max_bytes = Some(1 << 26);
    for (found, expected) in [(-1, -1), (1 << 27, 1 << 27), (1 << 25, 1 << 26)] {
        cluster.store.lock().unwrap().config.as_mut().unwrap()["max_bytes"] = json!(found);
        cluster.restart(MEMBERS[0], None);
        cluster.run_ms(3000);
        let config = cluster.store.lock().unwrap().config.clone().unwrap();
        assert_eq!((&config["max_bytes"], &config["deny_delete"]), (&json!(expected), &json!(true)));
    }
}

#[test]
fn members_leave_a_server_that_announces_its_shutdown() {
    let mut cluster = filled(true);
    cluster.store.lock().unwrap().is_lame_duck = true;
    cluster.run_ms(1500);
    assert_eq!(cluster.store.lock().unwrap().logins, 6);
    cluster.settle();
}
