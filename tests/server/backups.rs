//! Tests backups with real servers: all disks are lost, and `ovid backup restore` brings the service back.

pub(crate) mod seaweed;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;

use jiff::Timestamp;
use rustix::process::Signal;

use self::seaweed::Seaweed;
use crate::server::boxes::Boxes;
use crate::server::replicated::{MEMBERS, configuration_with, leader, start};
use crate::server::small_disks::SmallDisks;
use crate::support::{Finished, Run, wait_until};

/// Checks that a command failed, and gave this reason.
#[track_caller]
pub(crate) fn assert_refused(output: &Finished, reason: &str) {
    assert!(!output.is_ok() && output.to_string().contains(reason), "{output}");
}

/// Returns a timestamp that is strictly after all past events and before all future ones.
pub(crate) fn moment() -> Timestamp {
    let now = Timestamp::now();
    wait_until("time passes", || Timestamp::now().as_millisecond() > now.as_millisecond() + 1);
    now
}

/// Waits until a restore without `--at` would include all writes so far. A fixed timestamp would not work,
/// because the backup of a new shard may start after it.
pub(crate) fn wait_for_all_shards(boxes: &Boxes) {
    let now = moment();
    wait_until("the backups of all shards reach the present", || {
        let output = boxes.ovid("backup verify grid.json");
        let text = output.to_string();
        let common =
            text.lines().find_map(|line| line.strip_prefix("note: ")?.split_once(" is the latest time"));
        output.is_ok() && common.is_some_and(|(at, _)| at.parse::<Timestamp>().expect("a time") >= now)
    });
}

/// The value of the counter `name` for each agent on these boxes that leads a log with a backup.
fn counters(boxes: &Boxes, ids: &[u16], name: &str) -> Vec<u64> {
    let agents = ids
        .iter()
        .flat_map(|id| boxes.control_session(*id).status()["agents"].as_array().expect("a list").clone());
    agents.filter_map(|agent| agent["counters"][name].as_u64()).collect()
}

fn wait_for_upload(boxes: &Boxes, ids: &[u16]) {
    wait_until("all is uploaded", || counters(boxes, ids, "backup_lag_entries") == [0]);
}

fn wait_for_trouble(boxes: &Boxes, id: u16, text: &str) {
    wait_until(text, || {
        let status = boxes.control_session(id).ask("status");
        status.contains("cannot write its backup") && status.contains(text)
    });
}

pub(crate) fn lose(boxes: &mut Boxes, running: &[u16]) {
    for id in running {
        boxes.kill(*id);
    }
    fs::remove_dir_all(boxes.folder().join("data")).expect("removed");
}

/// Runs both scenarios in one test, because the object store takes seconds to start.
#[test]
fn services_are_restored_from_a_real_object_store() {
    let Some(store) = Seaweed::start() else { return };
    std::thread::scope(|scope| {
        scope.spawn(|| crate::server::chat::backup::a_chat_is_restored_to_a_point_in_time(&store));
        keys_come_back_at_a_chosen_moment_and_the_old_history_stays(&store);
    });
}

fn keys_come_back_at_a_chosen_moment_and_the_old_history_stays(store: &Seaweed) {
    let client = r#", "client": {"type": "client", "box": "{3}", "routes": {"kvs-1": {"s0": 1}, "kvs-2": {"s1": 1}, "kvs-3": {"s2": 1}}}"#;
    let backup = r#", "backup": {"to": "s3://backups/grid", "every_ms": 50}"#;
    let mut boxes = Boxes::new(4, &configuration_with("kvs", backup, client));
    boxes.variables = store.variables();
    start(&mut boxes, &[0, 1, 2, 3]);
    let mut client = boxes.attach(3, "client");
    assert_eq!(client.ask("put city Sulmo"), "ok");
    wait_for_upload(&boxes, &MEMBERS);
    let early = moment();

    store.server.signal(Signal::STOP);
    // The object store may still accept an upload before the signal stops it.
    wait_until("the lag shows", || {
        assert_eq!(client.ask("put city Rome"), "ok");
        counters(&boxes, &MEMBERS, "backup_lag_ms").iter().any(|ms| *ms > 100)
    });
    let first = leader(&boxes, &MEMBERS);
    boxes.kill(first);
    assert_eq!(client.ask("put city Tomis"), "ok");
    store.server.signal(Signal::CONT);
    let mut running: Vec<u16> = (0..4).filter(|id| *id != first).collect();
    wait_for_upload(&boxes, &running);
    let late = moment();

    for (at, city) in
        [(early.to_string(), "Sulmo"), ("end".to_owned(), "Athens"), (late.to_string(), "Tomis")]
    {
        lose(&mut boxes, &running);
        boxes.ovid(&format!("backup restore grid.json --at {at}")).ok();
        running = vec![0, 1, 2, 3];
        start(&mut boxes, &running);
        let mut client = boxes.attach(3, "client");
        assert_eq!(client.ask("get city"), format!("value {city}"));
        assert_eq!(client.ask("put city Athens"), "ok");
        wait_for_upload(&boxes, &MEMBERS);
    }
    let list = boxes.ovid("backup list grid.json").ok();
    let logs: BTreeSet<_> = list.lines().filter_map(|line| line.split_once('-')?.1.get(..16)).collect();
    assert_eq!(logs.len(), 4, "each restore makes a new log: {list}");
    boxes.variables.push(("AWS_SECRET_ACCESS_KEY", "wrong".to_owned()));
    assert_refused(&boxes.ovid("backup list grid.json"), "SignatureDoesNotMatch");
}

#[test]
fn shards_are_restored_to_one_moment_box_by_box_and_with_more_replicas() {
    let service = |replicas: u16| {
        format!(
            r#""store": {{"type": "kvs", "replicas": {replicas}, "shards": 2, "boxes": ["{{0}}", "{{1}}", "{{2}}"],
                "attrs": {{"backup": {{"to": "copies", "every_ms": 50}}}}}}"#
        )
    };
    let mut boxes = Boxes::new(3, &service(2));
    start(&mut boxes, &MEMBERS);
    let mut front = boxes.attach(0, "store@1");
    (0..10).for_each(|key| assert_eq!(front.ask(&format!("put k{key} {key}")), "ok"));
    // A new service starts with one shard. The reload splits it into the two that are configured.
    boxes.reload_and_wait();
    wait_for_all_shards(&boxes);
    lose(&mut boxes, &MEMBERS);
    boxes.write(3, &service(3).replace(r#""shards": 2"#, r#""shards": 1"#));
    assert_refused(&boxes.ovid("backup verify grid.json"), "the service had 2 shards at that time");
    boxes.write(3, &service(3));
    for name in ["store-1.s3.store", "store-1.s3.store.restoring"] {
        let left = boxes.data_of(0).join(name);
        fs::create_dir_all(&left).expect("made");
        assert_refused(&boxes.ovid("backup restore grid.json"), &format!("{name} belongs to a shard"));
        fs::remove_dir(left).expect("removed");
    }
    // The last box starts empty, and copies from the others.
    for id in [0, 1] {
        let text = boxes.ovid(&format!("backup restore grid.json --box {}", boxes.address(id)));
        assert!(text.ok().contains("the latest time that the backups of all shards of store cover"));
    }
    start(&mut boxes, &MEMBERS);
    let mut front = boxes.attach(2, "store@3");
    (0..10).for_each(|key| assert_eq!(front.ask(&format!("get k{key}")), format!("value {key}")));
}

#[test]
fn a_restore_of_local_logs_replaces_nothing_and_can_be_repeated_after_a_kill() {
    let ledgers = |more: &str| {
        let ledger = |id| {
            format!(r#""{id}": {{"type": "ledger", "box": "{{0}}", "attrs": {{"log": "local"{more}}}}}"#)
        };
        ["a", "b"].map(ledger).join(",")
    };
    let mut boxes = Boxes::new(1, &ledgers(""));
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "a").ask("append before the backup"), "ok 1");
    boxes.write(1, &ledgers(r#", "backup": "copies""#));
    boxes.ovid("grid reload grid.json").ok();
    wait_until("both have a backup", || boxes.ovid("backup list grid.json").is_ok());
    let restore = "backup restore grid.json";
    assert_refused(&boxes.ovid(restore), "a.local exists");
    lose(&mut boxes, &[0]);

    // Simulate the files left by a kill, first while the logs are being written and then while they are being
    // renamed.
    let folder = boxes.data_of(0);
    fs::create_dir_all(folder.join("a.local.restoring")).expect("made");
    fs::write(folder.join("a.local.restoring/rows.redb"), "half").expect("written");
    assert_refused(
        &boxes.ovid(&format!("grid run grid.json {}", boxes.address(0))),
        "the restore of a is unfinished",
    );
    boxes.ovid(restore).ok();
    fs::rename(folder.join("b.local"), folder.join("b.local.restoring")).expect("renamed");
    assert!(boxes.ovid(restore).ok().contains("finishing"));
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "a").ask("read 1"), "ok before the backup");
    assert_eq!(boxes.attach(0, "b").ask("append first"), "ok 1");
}

#[test]
fn a_restore_to_a_time_before_resharding_names_the_number_of_shards() {
    let service = |shards: u16| {
        format!(
            r#""store": {{"type": "kvs", "replicas": 1, "shards": {shards}, "boxes": ["{{0}}"],
                "attrs": {{"backup": {{"to": "copies", "every_ms": 50}}}}}}"#
        )
    };
    let mut boxes = Boxes::new(1, &service(1));
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "store@1").ask("put city Sulmo"), "ok");
    wait_for_upload(&boxes, &[0]);
    let restore = format!("backup restore grid.json --at {}", moment());
    boxes.write(1, &service(2));
    boxes.reload_and_wait();
    wait_for_all_shards(&boxes);
    lose(&mut boxes, &[0]);
    assert_refused(
        &boxes.ovid(&restore),
        r#"had 1 shard at that time, but the configuration has 2; set "shards": 1"#,
    );
    boxes.write(1, &service(1));
    boxes.ovid(&restore).ok();
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "store@1").ask("get city"), "value Sulmo");
    lose(&mut boxes, &[0]);

    // A lost backup is not mistaken for a shard that did not exist yet.
    let first = boxes.ovid("backup list grid.json").ok();
    let history = first.split_whitespace().find(|word| word.starts_with("1-")).expect("a history");
    fs::remove_dir_all(boxes.folder().join("copies/store.s2")).expect("removed");
    boxes.write(1, &service(2));
    let verify = boxes.ovid(&format!("backup verify grid.json --history {history}"));
    assert_refused(&verify, "store.s2 in copies: the log has no complete backup");
}

/// The test simulates mounting the share by creating a symbolic link.
#[test]
fn the_backup_waits_for_a_share_that_is_mounted_late_and_refills_an_emptied_one() {
    let attrs = r#"{"log": "local", "backup": {"to": "mnt/shop", "every_ms": 50}}"#;
    let mut boxes = Boxes::new(1, &format!(r#""a": {{"type": "ledger", "box": "{{0}}", "attrs": {attrs}}}"#));
    let folder = boxes.folder().to_owned();
    let mount = |share: &str| {
        fs::create_dir_all(folder.join(share).join("shop")).expect("made");
        symlink(share, folder.join("next")).expect("linked");
        fs::rename(folder.join("next"), folder.join("mnt")).expect("mounted");
    };
    let append = |boxes: &Boxes, number: u64| {
        assert_eq!(boxes.attach(0, "a").ask(&format!("append {number}")), format!("ok {number}"));
        wait_until("the destination has the record", || {
            let output = boxes.ovid("backup verify grid.json");
            output.is_ok() && output.stdout.contains(&format!("up to entry {number} of"))
        });
    };
    mount("share");
    boxes.start(0, &[]);
    append(&boxes, 1);
    boxes.kill(0);
    mount("nothing");
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "a").ask("append 2"), "ok 2");
    wait_for_trouble(&boxes, 0, "mount its share");
    assert_eq!(fs::read_dir(folder.join("nothing/shop")).expect("listed").count(), 0);
    mount("share");
    append(&boxes, 3);
    fs::rename(folder.join("share/shop/a"), folder.join("deleted")).expect("emptied");
    append(&boxes, 4);
    assert!(boxes.stderr_of(0).contains("the destination was emptied or replaced"));
    lose(&mut boxes, &[0]);
    boxes.ovid("backup restore grid.json").ok();
    boxes.start(0, &[]);
    assert_eq!(boxes.attach(0, "a").ask("read 2"), "ok 2");
}

#[test]
fn no_leader_writes_under_a_share_that_has_been_unmounted() {
    let backup = r#", "backup": {"to": "share", "every_ms": 50}"#;
    let mut boxes = Boxes::new(3, &configuration_with("ledger", backup, ""));
    let share = boxes.folder().join("share");
    let Some(disks) = SmallDisks::mount(std::slice::from_ref(&share), 1 << 20) else { return };
    let mut unmount = disks.command(boxes.folder(), "umount");
    boxes.use_disks(disks);
    start(&mut boxes, &MEMBERS);
    wait_for_upload(&boxes, &MEMBERS);
    let has_seen_it = |id: &u16| boxes.data_of(*id).join(format!("s{id}.store/backup-destination")).exists();
    wait_until("all members have seen the share", || MEMBERS.iter().all(has_seen_it));
    unmount.args(["--lazy", "share"]).run().ok();
    let first = leader(&boxes, &MEMBERS);
    wait_for_trouble(&boxes, first, "share is not mounted");
    boxes.kill(first);
    let others: Vec<u16> = MEMBERS.into_iter().filter(|id| *id != first).collect();
    wait_for_trouble(&boxes, leader(&boxes, &others), "share is not mounted");
    assert_eq!(fs::read_dir(share).expect("listed").count(), 0);
}

#[test]
fn a_restore_never_prefers_the_backup_of_empty_disks_unasked() {
    let attrs = r#"{"log": "local", "backup": {"to": "copies", "every_ms": 50}}"#;
    let mut boxes = Boxes::new(1, &format!(r#""a": {{"type": "ledger", "box": "{{0}}", "attrs": {attrs}}}"#));
    for lines in [&["one", "two"][..], &["new"]] {
        boxes.start(0, &[]);
        for line in lines {
            assert!(boxes.attach(0, "a").ask(&format!("append {line}")).starts_with("ok"));
        }
        wait_for_upload(&boxes, &[0]);
        wait_until("it is restorable", || counters(&boxes, &[0], "backup_entry") == [lines.len() as u64]);
        lose(&mut boxes, &[0]);
    }
    let refused = boxes.ovid("backup restore grid.json");
    assert_refused(&refused, "has fewer entries than an earlier one");
    for (advice, line) in refused.stderr.split("add --at ").skip(1).zip(["ok one", "ok new"]) {
        let at = advice.split([';', '\n']).next().expect("a time");
        boxes.ovid(&format!("backup restore grid.json --at {at}")).ok();
        boxes.start(0, &[]);
        assert_eq!(boxes.attach(0, "a").ask("read 1"), line);
        lose(&mut boxes, &[0]);
    }
}
