//! Tests the JetStream log in simulation. `tests/server/jetstream.rs` tests it against a real NATS server.

mod cluster;
mod server;
mod stream;

use ovid_agent::{Index, Peer, Session};
use ovid_sim::Damage;

use self::cluster::{Cluster, MEMBERS, SERVER};
use self::server::Store;
use crate::raft::{Options, Raft, later_records};

/// Returns a cluster that holds some records. With `keeps_rows`, the service takes snapshots, and the first
/// records are already compacted.
fn filled(keeps_rows: bool) -> Cluster {
    let mut cluster = Cluster::new(1, keeps_rows);
    cluster.settle();
    for peer in MEMBERS {
        cluster.ask(peer, "5000");
    }
    cluster.settle();
    cluster
}

#[track_caller]
fn assert_trouble(cluster: &mut Cluster, peer: Peer, expected: &str) {
    cluster.run_ms(6000);
    let trouble = cluster.status(peer).trouble.unwrap_or_default();
    assert!(trouble.contains(expected), "expected {expected:?} in {trouble:?}");
}

fn inject_fault(cluster: &mut Cluster) {
    let peer = *cluster.rng.pick(&[SERVER, MEMBERS[0], MEMBERS[1], MEMBERS[2]]).unwrap();
    match cluster.rng.below(6) {
        0 => cluster.restart(peer, None),
        // The first member's disk is never damaged, so that member can always supply the messages that were
        // purged from the stream.
        1 if peer > MEMBERS[0] => {
            let last = cluster.world.durable(peer).unwrap().last();
            let all = [Damage::Everything, Damage::State, Damage::Entries { from: last, upto: last }];
            let damage = cluster.rng.pick(&all).copied();
            cluster.restart(peer, damage);
        }
        2 => {
            let stored = cluster.world.durable(MEMBERS[0]).unwrap().last();
            cluster.store.lock().unwrap().messages.retain(|sequence, _| *sequence > stored.0);
        }
        3 => cluster.world.pause(peer),
        4 => {
            let connections: Vec<_> = cluster.world.connections().collect();
            if let Some((connection, _)) = cluster.rng.pick(&connections) {
                cluster.world.break_connection(*connection);
            }
        }
        _ => cluster.store.lock().unwrap().push(b"of another program".to_vec()),
    }
    for _ in 0..cluster.rng.below(40) {
        let member = *cluster.rng.pick(&MEMBERS).unwrap();
        let command = cluster.rng.pick(&["read", "read", "0", "100", "3000"]).unwrap();
        cluster.world.command(member, Session(0), command);
        let pause = *cluster.rng.pick(&[0, 3, 10, 400]).unwrap();
        cluster.run_ms(pause);
    }
    cluster.world.resume(peer);
}

#[test]
fn the_guarantees_of_a_log_hold_under_faults() {
    let seeds = std::env::var("SEEDS").map_or(ovid_sim::tiers::size(3, 6), |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut cluster = Cluster::new(seed, seed % 3 > 0);
        cluster.store.lock().unwrap().fault_percent = 10;
        cluster.history.lock().unwrap().row_bytes_max = (seed % 3 == 2).then_some(20);
        cluster.settle();
        for _ in 0..25 {
            inject_fault(&mut cluster);
        }
        cluster.store.lock().unwrap().fault_percent = 0;
        cluster.settle();
        assert!(cluster.history.lock().unwrap().records.len() > 20);
    }
}

#[test]
fn members_that_have_all_lost_their_disks_read_the_stream() {
    let mut cluster = filled(true);
    for peer in MEMBERS {
        cluster.restart(peer, Some(Damage::Everything));
    }
    cluster.settle();
    assert_eq!(cluster.counter(MEMBERS[0], "jetstream_fetched"), 0);
}

#[test]
fn purged_messages_come_from_another_member_as_entries_or_as_rows() {
    for keeps_rows in [false, true] {
        let mut cluster = filled(keeps_rows);
        cluster.ask(MEMBERS[0], "300000");
        cluster.settle();
        cluster.store.lock().unwrap().messages.clear();
        cluster.world.crash(MEMBERS[0]);
        cluster.world.crash(MEMBERS[1]);
        cluster.restart(MEMBERS[2], Some(Damage::Everything));
        assert_trouble(&mut cluster, MEMBERS[2], "no longer contains messages 1 to");
        cluster.restart(MEMBERS[0], None);
        cluster.restart(MEMBERS[1], None);
        cluster.settle();
        assert_eq!(cluster.counter(MEMBERS[2], "log_replaced"), u64::from(keeps_rows));
    }
}

#[test]
fn a_lost_stream_is_detected_and_recreated_only_on_command() {
    for expected in ["was deleted", "ends with message", "was replaced"] {
        let mut cluster = filled(true);
        assert!(cluster.ask(MEMBERS[0], "log alone m1").starts_with("error refused"));
        let mut store = cluster.store.lock().unwrap();
        store.messages.pop_last();
        store.last -= 1;
        match expected {
            "was deleted" => *store = Store::default(),
            "was replaced" => store.push(b"another one".to_vec()),
            _ => {}
        }
        drop(store);
        cluster.restart(SERVER, None);
        assert_trouble(&mut cluster, MEMBERS[0], expected);
        cluster.ask(MEMBERS[0], "1");
        *cluster.store.lock().unwrap() = Store::default();
        cluster.restart(MEMBERS[2], Some(Damage::Everything));
        assert_trouble(&mut cluster, MEMBERS[2], "was deleted");
        assert!(cluster.ask(MEMBERS[2], "log alone m3").contains("another member has applied more"));
        assert_eq!(cluster.ask(MEMBERS[0], "log alone m1"), "ok");
        cluster.ask(MEMBERS[0], "1");
        cluster.settle();
        assert_eq!(cluster.history.lock().unwrap().records.len(), 4);
    }
}

#[test]
fn the_leader_is_replaced_on_command_or_when_cut_off_from_nats_but_not_from_its_peers() {
    let mut cluster = filled(true);
    assert_eq!(cluster.ask(MEMBERS[0], "log transfer m3"), "ok");
    assert!(cluster.ask(MEMBERS[0], "log transfer x").starts_with("error refused"));
    let (term, last) = (cluster.status(MEMBERS[2]).term, cluster.store.lock().unwrap().last);
    cluster.world.partition(&MEMBERS[2..], &MEMBERS[..2]);
    cluster.run_ms(10_000);
    assert_eq!(
        (cluster.status(MEMBERS[2]).role.as_str(), cluster.store.lock().unwrap().last),
        ("leader", last)
    );
    cluster.world.partition(&MEMBERS[2..], &[SERVER]);
    cluster.run_ms(4000);
    assert_eq!(
        (cluster.status(MEMBERS[2]).role.as_str(), cluster.status(MEMBERS[0]).term),
        ("waiting", term + 1)
    );
}

#[test]
fn a_stream_is_not_shared_with_another_service_or_a_member_of_the_same_name() {
    let mut cluster = filled(true);
    let twin = cluster.agent(MEMBERS[0]);
    let twin = cluster.world.add(twin);
    cluster.world.give_store(twin);
    assert_trouble(&mut cluster, MEMBERS[0], "another process uses the stream s as m1");
    cluster.settings.service = "other".to_owned();
    cluster.restart(MEMBERS[1], Some(Damage::Everything));
    assert_trouble(&mut cluster, MEMBERS[1], "is the log of another service");
}

#[test]
fn raft_and_jetstream_do_not_modify_each_others_folder() {
    let (mut cluster, peer) = (filled(false), MEMBERS[0]);
    let start_raft = |cluster: &mut Cluster| {
        let raft = cluster.member_on(Raft::new(Options::default(), "m1", ["m1"], 1), peer);
        cluster.world.restart(peer, raft);
    };
    cluster.world.crash(peer);
    start_raft(&mut cluster);
    assert_trouble(&mut cluster, peer, "a log on JetStream");
    let disk = cluster.world.durable(peer).unwrap();
    let entries: Vec<_> = (1..).map_while(|index| disk.entry(Index(index)).cloned()).collect();
    let records = later_records("m1", disk.state(), disk.applied(), &entries).unwrap();
    assert!(records.committed == cluster.history.lock().unwrap().records);
    cluster.world.crash(peer);
    cluster.world.damage(peer, Damage::Everything);
    start_raft(&mut cluster);
    cluster.world.run_until(cluster.world.now() + super::GRACE_PERIOD);
    cluster.restart(peer, None);
    assert_trouble(&mut cluster, peer, "a log of the built-in Raft");
}
