//! Tests that `ovid grid status` notices what stops or endangers writes, with real servers.

use std::fs;
use std::io::Read as _;
use std::net::TcpListener;
use std::process::Command;

use crate::server::backups::{assert_refused, lose, moment};
use crate::server::boxes::Boxes;
use crate::support::{
    Finished, Run, find_program, free_ports, http, localhost, ovid, skip, wait_for, wait_until,
};

/// A store with a client port on each of `n` boxes, starting at `port`.
fn store(n: u16, port: u16, more: &str) -> String {
    let list = |item: &dyn Fn(u16) -> String| (0..n).map(item).collect::<Vec<_>>().join(", ");
    let (boxes, ports) =
        (list(&|id| format!(r#""{{{id}}}""#)), list(&|id| format!(r#""{}""#, localhost(port + id))));
    format!(
        r#""s": {{"type": "kvs", "replicas": {n}, "boxes": [{boxes}], "attrs": {{"http": [{ports}]{more}}}}}"#
    )
}

/// Sends a request without a body for a key, and returns the body of the response if its status is 200.
fn kv(port: u16, method: &str, target: &str) -> Option<String> {
    let mut response = String::new();
    let mut stream = http(localhost(port), &format!("{method} /v1/kv/{target}"), "\r\n");
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.contains(" 200 ").then(|| body.trim().to_owned())
}

fn put(port: u16, target: &str) {
    wait_until("the put succeeds", || kv(port, "PUT", target).as_deref() == Some("true"));
}

fn wait_for_health(boxes: &Boxes) -> String {
    wait_for("the grid is healthy", || Some(boxes.ovid("grid status grid.json")).filter(Finished::is_ok))
        .stdout
}

#[track_caller]
fn wait_for_problem(boxes: &Boxes, text: &str) {
    wait_until(text, || {
        let status = boxes.ovid("grid status grid.json");
        let is_listed =
            status.stdout.lines().any(|line| line.starts_with("problem: ") && line.contains(text));
        is_listed && status.code == Some(1)
    });
}

#[test]
fn a_closed_port_and_a_deleted_folder_are_problems() {
    let (_, port) = free_ports(1);
    let (mut boxes, taken) = (Boxes::new(1, &store(1, port, "")), TcpListener::bind(localhost(port)));
    boxes.start(0, &[]);
    wait_for_problem(&boxes, &format!("cannot open its port at {}", localhost(port)));
    drop(taken);
    wait_for_health(&boxes);
    put(port, "a");
    // The server may create a file meanwhile.
    wait_until("the folder is removed", || fs::remove_dir_all(boxes.data_of(0)).is_ok());
    wait_for_problem(&boxes, "was deleted, moved or replaced");
    assert_eq!(kv(port, "PUT", "b"), None);
}

#[test]
fn a_store_without_its_folders_serves_nothing_until_the_loss_is_accepted() {
    let (_, port) = free_ports(2);
    let single = format!(
        r#""s": {{"type": "kvs", "box": "{{0}}", "attrs": {{"log": "local", "http": "127.0.0.1:{port}"}}}}"#
    );
    for (n, entry) in [(1, single), (2, store(2, port, ""))] {
        let mut boxes = Boxes::new(n, &entry);
        (0..n).for_each(|id| boxes.start(id, &[]));
        put(port, "lock?cas=0");
        (0..n).for_each(|id| boxes.kill(id));
        let files = (0..n).flat_map(|id| fs::read_dir(boxes.data_of(id)).expect("listed"));
        let logs: Vec<_> = files.flatten().map(|file| file.path()).filter(|path| path.is_dir()).collect();
        for log in &logs {
            fs::remove_dir_all(log).expect("removed");
        }
        for is_restart in [false, true] {
            (0..n).filter(|_| is_restart).for_each(|id| boxes.kill(id));
            (0..n).for_each(|id| boxes.start(id, &[]));
            wait_for_problem(&boxes, "to accept the loss");
        }
        let requests = ["PUT /v1/kv/lock?cas=0", "GET /v1/kv/lock?stale"];
        for mut stream in requests.map(|request| http(localhost(port), request, "\r\n")) {
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("a response");
            assert!(
                response.starts_with("HTTP/1.1 50") && response.contains("to accept the loss"),
                "{response}"
            );
        }
        for log in &logs {
            fs::remove_file(log.join("lost")).expect("there");
        }
        wait_until("the loss is accepted", || {
            !boxes.ovid("grid status grid.json").stdout.contains("the loss")
        });
        put(port, "lock?cas=0");
    }
}

#[test]
fn a_quota_warns_before_it_is_a_problem_and_deleting_ends_both() {
    let (_, port) = free_ports(1);
    let mut boxes = Boxes::new(1, &store(1, port, r#", "quota_bytes": 2000"#));
    boxes.start(0, &[]);
    put(port, "first");
    let mut warned = false;
    for key in (0..100).take_while(|key| kv(port, "PUT", &format!("k{key}")).is_some()) {
        let status = boxes.ovid("grid status grid.json");
        warned |= status.is_ok() && status.stdout.contains("has used 80% or more of its limit");
        assert!(key > 0 || !warned);
    }
    assert!(warned);
    wait_for_problem(&boxes, "has reached its limit of 2000 stored bytes");
    wait_until("the keys are deleted", || kv(port, "DELETE", "k?recurse").is_some());
    assert!(!wait_for_health(&boxes).contains("limit"));
}

#[test]
#[cfg(target_os = "linux")]
fn a_hanging_disk_is_a_problem_for_a_local_log() {
    if find_program(&["strace"]).is_none() {
        return skip("`strace` is not installed");
    }
    let mut boxes = Boxes::new(1, r#""a": {"type": "ledger", "box": "{0}", "attrs": {"log": "local"}}"#);
    boxes.start(0, &[]);
    let (mut session, pid) = (boxes.attach(0, "a"), boxes.process(0).id());
    wait_for_health(&boxes);
    let arguments = format!("-f -qq -o /dev/null -e inject=fsync,fdatasync:delay_enter=600s -p {pid}");
    let tracer = Command::new("strace").args(arguments.split(' ')).start();
    wait_until("all threads are traced", || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).expect("listed").flatten();
        threads.all(|it| {
            fs::read_to_string(it.path().join("status")).is_ok_and(|it| !it.contains("TracerPid:\t0"))
        })
    });
    session.send("append late");
    wait_for_problem(&boxes, "a has been waiting for its disk for seconds");
    drop(tracer);
    assert_eq!(session.answer(), "ok 1");
    wait_for_health(&boxes);
}

#[test]
#[cfg(target_os = "linux")]
fn the_replicas_of_a_machine_share_a_default_quota_that_fits_its_memory() {
    let quota = |shards: u64| {
        let mut boxes = Boxes::new(
            1,
            &format!(r#""s": {{"type": "kvs", "replicas": 1, "shards": {shards}, "boxes": ["{{0}}"]}}"#),
        );
        boxes.start(0, &[]);
        wait_for("the store has a quota", || {
            boxes.control_session(0).status()["agents"][0]["counters"]["quota_bytes"]
                .as_u64()
                .filter(|it| *it > 0)
        })
    };
    let (whole, memory) = (quota(1), rustix::system::sysinfo());
    assert!(whole <= memory.totalram * u64::from(memory.mem_unit) / 3);
    assert_eq!(quota(2), whole / 2);
}

#[test]
fn boxes_and_agents_cannot_change_places_and_leave_their_data_behind() {
    let agent =
        |id, on| format!(r#""{id}": {{"type": "ledger", "box": "{{{on}}}", "attrs": {{"log": "local"}}}}"#);
    let entries = |one, other| {
        let store =
            format!(r#""s": {{"type": "kvs", "replicas": 2, "boxes": ["{{{one}}}", "{{{other}}}"]}}"#);
        format!("{store}, {}", agent("t", 0))
    };
    let mut boxes = Boxes::new(2, &entries(0, 1));
    (0..2).for_each(|id| boxes.start(id, &[]));
    assert_eq!(boxes.attach(0, "s@1").ask("put city Tomis"), "ok");
    boxes.write(2, &entries(0, 1).replace(&agent("t", 0), &agent("t", 1)));
    assert_refused(&boxes.ovid("grid reload grid.json"), "t: the data would be left behind");
    (0..2).for_each(|id| boxes.kill(id));
    boxes.write(2, &entries(1, 0));
    for id in 0..2 {
        assert_refused(
            &boxes.ovid(&format!("grid run grid.json {}", boxes.address(id))),
            "restore the order",
        );
    }
    boxes.write(2, &entries(0, 1));
    (0..2).for_each(|id| boxes.start(id, &[]));
    assert_eq!(boxes.attach(0, "s@1").ask("get city"), "value Tomis");
}

#[test]
fn a_certificate_is_a_problem_weeks_before_it_expires() {
    let tls = r#", "tls": {"certificate": "c/certificate.pem", "key": "c/key.pem", "authority": "c/authority.pem"}"#;
    let mut boxes = Boxes::with(1, r#""a": {"type": "dummy", "box": "{0}"}"#, |_| tls.to_owned());
    ovid(&["cert", "--days", "14", "--out"]).arg(boxes.folder().join("c")).run().ok();
    boxes.start(0, &[]);
    for file in ["certificate", "authority"] {
        wait_for_problem(&boxes, &format!("expires within 21 days: renew c/{file}.pem"));
    }
}

#[test]
fn an_older_copy_is_repaired_and_a_partial_reload_is_reported() {
    let (_, port) = free_ports(3);
    let mut boxes = Boxes::new(3, &store(3, port, ""));
    (0..3).for_each(|id| boxes.start(id, &[]));
    wait_until("all three count", || wait_for_health(&boxes).contains("survives 1 more failure"));
    wait_until("the first box leads", || boxes.control_session(0).ask("status").contains("standing=leader"));
    let (data, copy) = (boxes.data_of(2), boxes.folder().join("copy"));
    boxes.kill(2);
    wait_for_problem(&boxes, "is unreachable, so its log survives fewer failures");
    Command::new("cp").arg("-R").args([&data, &copy]).run().ok();
    boxes.start(2, &[]);
    wait_for_health(&boxes);
    put(port + 2, "a");
    boxes.kill(2);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).expect("replaced");
    boxes.start(2, &[]);
    wait_for_health(&boxes);
    boxes.kill(1);
    put(port + 2, "b");

    boxes.write(3, &store(3, port, r#", "tokens": ["new"]"#));
    boxes.start(1, &[]);
    wait_for_problem(&boxes, "run different configurations");
    boxes.ovid("grid reload grid.json").ok();
    wait_for_health(&boxes);
}

#[test]
fn an_index_from_before_a_restore_is_never_used_again() {
    for n in [1, 3] {
        let (ids, (_, port)) = ((0..n).collect::<Vec<_>>(), free_ports(n));
        let mut boxes = Boxes::new(n, &store(n, port, r#", "backup": "copies""#));
        let index = || {
            let entries = wait_for("the key is read", || kv(port, "GET", "a"));
            serde_json::from_str::<serde_json::Value>(&entries).expect("JSON")[0]["ModifyIndex"].as_u64()
        };
        let wait_for_upload = |boxes: &Boxes| {
            let now = moment();
            wait_until("the backup is current", || {
                let verified = boxes.ovid(&format!("backup verify grid.json --at {now}"));
                verified.is_ok() && !verified.stdout.contains("has no data between")
            });
            now
        };
        for id in &ids {
            boxes.start(*id, &[]);
        }
        wait_until("there is a backup", || boxes.ovid("backup verify grid.json").is_ok());
        put(port, "a?flags=1");
        let at = wait_for_upload(&boxes);
        put(port, "a?flags=2");
        // Both restores go back to the same point.
        for _ in 0..2 {
            let lost = index();
            wait_for_upload(&boxes);
            lose(&mut boxes, &ids);
            boxes.ovid(&format!("backup restore grid.json --at {at}")).ok();
            for id in &ids {
                boxes.start(*id, &[]);
            }
            put(port, "a?flags=3");
            assert!(index() > lost, "{:?} after {lost:?}", index());
            assert_eq!(
                kv(port, "PUT", &format!("a?cas={}", lost.expect("an index"))).as_deref(),
                Some("false")
            );
        }
    }
}
