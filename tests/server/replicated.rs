//! Tests replicated logs with three box processes: kills at critical moments, files and control ports.

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::server::boxes::Boxes;
use crate::support::{Master, wait_for, wait_until};

pub(crate) const MEMBERS: [u16; 3] = [0, 1, 2];

/// A configuration with three members of type `kind`, and the entries `more`.
fn configuration(kind: &str, more: &str) -> String {
    configuration_with(kind, "", more)
}

/// Like [`configuration`], with additional attributes for the members, each after a comma.
pub(crate) fn configuration_with(kind: &str, attrs: &str, more: &str) -> String {
    let attrs = format!(r#"{{"log": {{"members": ["s0", "s1", "s2"]}}{attrs}}}"#);
    let member = |id: u16| format!(r#""s{id}": {{"type": "{kind}", "box": "{{{id}}}", "attrs": {attrs}}}"#);
    let members: Vec<String> = MEMBERS.into_iter().map(member).collect();
    format!("{}{more}", members.join(",\n"))
}

pub(crate) fn start(boxes: &mut Boxes, ids: &[u16]) {
    for id in ids {
        boxes.start(*id, &[]);
    }
}

/// Waits until these members agree on a leader among themselves, and returns it.
pub(crate) fn leader(boxes: &Boxes, among: &[u16]) -> u16 {
    wait_for_leader(among.iter().map(|id| boxes.attach(*id, &format!("s{id}"))).collect(), "s", among)
}

/// Like [`leader`], for sessions with members whose names are `prefix` and a number.
pub(crate) fn wait_for_leader<N: Copy + Display>(mut sessions: Vec<Master>, prefix: &str, among: &[N]) -> N {
    wait_for("all see one leader", || {
        let statuses: Vec<String> = sessions.iter_mut().map(|session| session.ask("log status")).collect();
        among.iter().copied().find(|number| {
            let wanted = format!("leader={prefix}{number}");
            statuses.iter().all(|status| status.split(' ').any(|word| word == wanted))
        })
    })
}

#[test]
fn acknowledged_records_survive_the_kill_of_the_leader_and_of_all_members() {
    let mut boxes = Boxes::new(3, &configuration("ledger", ""));
    start(&mut boxes, &MEMBERS);
    let first = leader(&boxes, &MEMBERS);
    let rest: Vec<u16> = MEMBERS.into_iter().filter(|id| *id != first).collect();
    let mut session = boxes.attach(rest[0], &format!("s{}", rest[0]));
    let mut acknowledged: BTreeMap<u64, String> = BTreeMap::new();
    let append = |session: &mut Master,
                  from: u64,
                  acknowledged: &mut BTreeMap<u64, String>,
                  meanwhile: &mut dyn FnMut()| {
        let lines: Vec<String> = (from..from + 200).map(|number| format!("line {number}")).collect();
        let text: Vec<String> = lines.iter().map(|line| format!("append {line}")).collect();
        session.send(&text.join("\n"));
        meanwhile();
        for line in lines {
            let answer = session.answer();
            if let Some(index) = answer.strip_prefix("ok ") {
                let before = acknowledged.insert(index.parse().expect("a number"), line);
                assert_eq!(before, None, "one place for one line");
            } else {
                assert!(answer.starts_with("error "), "{answer}");
            }
        }
    };
    append(&mut session, 0, &mut acknowledged, &mut || {});
    assert_eq!(acknowledged.len(), 200, "no server has failed yet");
    append(&mut session, 200, &mut acknowledged, &mut || boxes.kill(first));
    let second = leader(&boxes, &rest);
    assert!(rest.contains(&second));
    append(&mut session, 400, &mut acknowledged, &mut || {});
    assert!(acknowledged.len() >= 400);
    let check = |session: &mut Master| {
        let reads: Vec<String> = acknowledged.keys().map(|index| format!("read {index}")).collect();
        session.send(&reads.join("\n"));
        for line in acknowledged.values() {
            assert_eq!(session.answer(), format!("ok {line}"));
        }
    };
    check(&mut session);
    for id in &rest {
        boxes.kill(*id);
    }
    start(&mut boxes, &MEMBERS);
    leader(&boxes, &MEMBERS);
    for id in MEMBERS {
        check(&mut boxes.attach(id, &format!("s{id}")));
    }
}

#[test]
fn a_store_is_replicated_by_its_configuration_and_a_status_shows_its_log() {
    let client = r#",
        "client": {"type": "client", "box": "{3}", "routes": {"kvs-1": {"s0": 1}, "kvs-2": {"s1": 1}, "kvs-3": {"s2": 1}}}"#;
    let mut boxes = Boxes::new(4, &configuration("kvs", client));
    start(&mut boxes, &[0, 1, 2, 3]);
    let mut client = boxes.attach(3, "client");
    assert_eq!(client.ask("put city Tomis by the sea"), "ok");
    let first = leader(&boxes, &MEMBERS);
    let status = boxes.ovid("grid status grid.json").stdout;
    let says = format!("s{first}     standing=leader term=");
    assert!(status.lines().any(|line| line.starts_with(&says)), "{status}");
    boxes.kill(first);
    assert_eq!(client.ask("get city"), "value Tomis by the sea");
    assert_eq!(client.ask("put river Hister"), "ok");
    let rest: Vec<u16> = MEMBERS.into_iter().filter(|id| *id != first).collect();
    // One member of three is not a majority, so it must not answer from its own data.
    boxes.kill(rest[0]);
    client.send("get river");
    boxes.start(first, &[]);
    assert_eq!(client.answer(), "value Hister");
}

/// A configuration with three members whose logs are compacted early.
fn with_early_compaction(kind: &str, more: &str) -> String {
    let log = r#""log": {"members": ["s0", "s1", "s2"], "compact_bytes": 20000, "keep_after_ms": 50}"#;
    let member =
        |id: u16| format!(r#""s{id}": {{"type": "{kind}", "box": "{{{id}}}", "attrs": {{{log}{more}}}}}"#);
    MEMBERS.map(member).join(",\n")
}

/// A number in the status of a member's log.
fn status(session: &mut Master, name: &str) -> u64 {
    let line = session.ask("log status");
    let value = line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in {line}"))
}

#[test]
fn a_member_that_was_down_during_a_compaction_gets_the_rows() {
    let client = |id: u16| {
        format!(r#""c{id}": {{"type": "client", "box": "{{3}}", "routes": {{"kvs": {{"s{id}": 1}}}}}}"#)
    };
    let mut boxes =
        Boxes::new(4, &format!("{},\n{}", with_early_compaction("kvs", ""), MEMBERS.map(client).join(",\n")));
    start(&mut boxes, &[0, 1, 2, 3]);
    // Each client uses only one member.
    let mut clients = MEMBERS.map(|id| boxes.attach(3, &format!("c{id}")));
    for client in &mut clients {
        assert_eq!(client.ask("put first here"), "ok");
    }
    let first = leader(&boxes, &MEMBERS);
    let [away, stays] = MEMBERS.into_iter().filter(|id| *id != first).collect::<Vec<_>>()[..] else {
        panic!("three members")
    };
    boxes.kill(away);
    let value = "v".repeat(500);
    let mut log = boxes.attach(first, &format!("s{first}"));
    let client = &mut clients[usize::from(first)];
    for number in 0..100 {
        assert_eq!(client.ask(&format!("put k{} {value}-{number}", number % 10)), "ok");
    }
    assert_eq!(client.ask("delete k3"), "ok");
    wait_until("the log is cut", || {
        // The last records are deleted only after the rows cover them.
        client.ask("put last one") == "ok" && status(&mut log, "first") > 50
    });
    boxes.start(away, &[]);
    let mut back = boxes.attach(away, &format!("s{away}"));
    wait_until("it has caught up", || status(&mut back, "applied") == status(&mut log, "applied"));
    assert!(status(&mut back, "first") > 50, "its log begins after the deleted records");
    let check = |client: &mut Master| {
        for number in (0..10).filter(|number| *number != 3) {
            assert_eq!(client.ask(&format!("get k{number}")), format!("value {value}-{}", 90 + number));
        }
        assert_eq!((client.ask("get first"), client.ask("get k3")), ("value here".into(), "nothing".into()));
    };
    boxes.kill(stays);
    check(&mut clients[usize::from(away)]);
    // Now all members restart from their own rows.
    boxes.kill(first);
    boxes.kill(away);
    start(&mut boxes, &MEMBERS);
    clients.iter_mut().for_each(check);
}

#[test]
fn a_ledger_with_rows_keeps_all_lines_after_a_compaction_and_a_kill_of_all_members() {
    let mut boxes = Boxes::new(3, &with_early_compaction("ledger", r#", "rows": true"#));
    start(&mut boxes, &MEMBERS);
    let first = leader(&boxes, &MEMBERS);
    let mut session = boxes.attach(first, &format!("s{first}"));
    let mut lines: Vec<String> = Vec::new();
    wait_until("the log is cut", || {
        let fresh: Vec<String> =
            (0..50).map(|number| format!("line {} {number} {}", lines.len(), "x".repeat(100))).collect();
        let appends: Vec<String> = fresh.iter().map(|line| format!("append {line}")).collect();
        session.send(&appends.join("\n"));
        for line in fresh {
            lines.push(line);
            assert_eq!(session.answer(), format!("ok {}", lines.len()));
        }
        status(&mut session, "first") > 1
    });
    let count = session.ask("count");
    for id in MEMBERS {
        boxes.kill(id);
    }
    start(&mut boxes, &MEMBERS);
    leader(&boxes, &MEMBERS);
    for id in MEMBERS {
        let mut session = boxes.attach(id, &format!("s{id}"));
        assert_eq!(session.ask("count"), count);
        assert_eq!(session.ask("read 1"), format!("ok {}", lines[0]));
    }
}
