//! Tests full and read-only disks: the data of some boxes is on small file systems.

mod store;

use std::collections::BTreeMap;

use crate::server::boxes::Boxes;
use crate::server::replicated::{MEMBERS, configuration_with, leader, start};
use crate::server::small_disks::SmallDisks;
use crate::support::{Master, wait_until};

/// The size of each small file system, which is enough for a few log segments.
const DISK_BYTES: u64 = 24 * 1024 * 1024;
/// The free space that [`fill`] leaves. Each log has its reserve file in addition.
const LEFT_BYTES: u64 = 1024 * 1024;
/// The free space below which such a file system counts as full.
const MARGIN_BYTES: u64 = 4 * 1024 * 1024;
/// The length of the lines that fill the logs.
const LINE_BYTES: usize = 4000;
/// More lines than fit on a disk.
const LINES_MAX: u64 = 4000;

/// Boxes with the configuration `text`. The boxes in `small` each get a small file system. Returns `None`,
/// which skips the test, if this user cannot mount file systems.
fn on_small_disks(text: &str, small: &[u16]) -> Option<Boxes> {
    on_disks_of(DISK_BYTES, text, small)
}

fn on_disks_of(bytes: u64, text: &str, small: &[u16]) -> Option<Boxes> {
    let mut boxes = Boxes::new(3, text);
    let folders: Vec<_> = small.iter().map(|id| boxes.data_of(*id)).collect();
    boxes.use_disks(SmallDisks::mount(&folders, bytes)?);
    Some(boxes)
}

fn disks(boxes: &Boxes) -> &SmallDisks {
    boxes.disks().expect("they are on small disks")
}

fn fill(boxes: &Boxes, id: u16) {
    disks(boxes).fill(&boxes.data_of(id), LEFT_BYTES);
}

fn make_room(boxes: &Boxes, id: u16) {
    disks(boxes).make_room(&boxes.data_of(id));
}

/// The lines that a test has appended.
#[derive(Default)]
struct Lines {
    sent: u64,
    /// The acknowledged lines, by position in the log.
    acknowledged: BTreeMap<u64, String>,
}

impl Lines {
    /// Appends lines, ten at a time, until `enough` returns true.
    fn append_until(&mut self, session: &mut Master, mut enough: impl FnMut() -> bool) {
        while !enough() {
            assert!(self.sent < LINES_MAX, "the disk is never full");
            for refusal in self.append(session) {
                assert!(refusal.starts_with("error "), "{refusal}");
            }
        }
    }

    /// Appends ten lines, and returns the errors of those that were not acknowledged.
    fn append(&mut self, session: &mut Master) -> Vec<String> {
        let mut refusals = Vec::new();
        let lines: Vec<String> = (self.sent..self.sent + 10)
            .map(|number| format!("{number} {}", "x".repeat(LINE_BYTES)))
            .collect();
        self.sent += 10;
        let text: Vec<String> = lines.iter().map(|line| format!("append {line}")).collect();
        session.send(&text.join("\n"));
        for line in lines {
            let answer = session.answer();
            match answer.strip_prefix("ok ") {
                Some(place) => {
                    let before = self.acknowledged.insert(place.parse().expect("a number"), line);
                    assert_eq!(before, None, "one place for one line");
                }
                None => refusals.push(answer),
            }
        }
        refusals
    }

    /// Checks that every acknowledged line can be read from each of these members.
    fn check(&self, boxes: &Boxes, members: &[u16]) {
        for id in members {
            let mut session = boxes.attach(*id, &format!("s{id}"));
            // A member that has just started may still be loading its data.
            wait_until("it answers requests", || session.ask("count").starts_with("ok "));
            let places: Vec<&u64> = self.acknowledged.keys().collect();
            for some in places.chunks(100) {
                let reads: Vec<String> = some.iter().map(|place| format!("read {place}")).collect();
                session.send(&reads.join("\n"));
                for place in some {
                    assert_eq!(session.answer(), format!("ok {}", self.acknowledged[*place]), "at s{id}");
                }
            }
        }
    }
}

/// Fills the disk of the leader of three members.
fn a_leader_with_a_full_disk(attrs: &str) {
    let Some(mut boxes) = on_small_disks(&configuration_with("ledger", attrs, ""), &[0]) else { return };
    start(&mut boxes, &MEMBERS);
    leader(&boxes, &MEMBERS);
    let (mut full, mut other) = (boxes.attach(0, "s0"), boxes.attach(1, "s1"));
    wait_until("s0 leads", || {
        full.ask("log transfer s0");
        full.ask("log status").contains("standing=leader")
    });
    fill(&boxes, 0);
    let mut lines = Lines::default();
    lines.append_until(&mut other, || full.ask("log status").contains("standing=failed"));
    assert!(lines.acknowledged.len() > 100, "there was room for more than {}", lines.acknowledged.len());
    let status = full.ask("log status");
    assert!(status.contains("trouble=\"cannot ") && status.contains("No space left on device"), "{status}");
    let stderr = boxes.stderr_of(0);
    assert!(stderr.lines().any(|line| line.contains("disk: failed why=\"cannot ")), "{stderr}");
    let answer = full.ask("append one more");
    assert!(answer.starts_with("error unknown ") && answer.contains("No space left on device"), "{answer}");

    // The other members continue.
    let second = leader(&boxes, &[1, 2]);
    assert_ne!(second, 0);
    let before = lines.acknowledged.len();
    assert_eq!(lines.append(&mut other), Vec::<String>::new());
    assert_eq!(lines.acknowledged.len(), before + 10);
    lines.check(&boxes, &[1, 2]);

    // A full disk does not count as corruption, and no record is missing once space has been freed.
    boxes.kill(0);
    let verified = boxes.log("verify", 0, "s0.store");
    assert!(verified.is_ok(), "{verified}");
    // The member starts on the full disk, and recovers without another restart.
    start(&mut boxes, &[0]);
    let mut full = boxes.attach(0, "s0");
    lines.append_until(&mut other, || full.ask("log status").contains("standing=failed"));
    make_room(&boxes, 0);
    lines.check(&boxes, &[0]);
    // The member is active again: with another one down, the majority needs it.
    boxes.kill(2);
    assert_ne!(leader(&boxes, &[0, 1]), 2);
    assert_eq!(lines.append(&mut boxes.attach(1, "s1")), Vec::<String>::new());
    lines.check(&boxes, &[0, 1]);
}

#[test]
fn a_leader_whose_disk_is_full_steps_down_and_loses_nothing() {
    a_leader_with_a_full_disk("");
}

#[test]
fn a_leader_whose_disk_has_no_room_for_rows_steps_down_and_loses_nothing() {
    a_leader_with_a_full_disk(r#", "rows": true"#);
}

#[test]
fn with_all_disks_full_no_line_is_acknowledged_and_none_is_lost() {
    let Some(mut boxes) = on_small_disks(&configuration_with("ledger", "", ""), &MEMBERS) else {
        return;
    };
    start(&mut boxes, &MEMBERS);
    leader(&boxes, &MEMBERS);
    for id in MEMBERS {
        disks(&boxes).fill(&boxes.data_of(id), MARGIN_BYTES + 2 * LEFT_BYTES);
    }
    let mut sessions: Vec<Master> = MEMBERS.iter().map(|id| boxes.attach(*id, &format!("s{id}"))).collect();
    let mut lines = Lines::default();
    let is_refused = |session: &mut Master| session.ask("append probe").starts_with("error full ");
    lines.append_until(&mut boxes.attach(1, "s1"), || sessions.iter_mut().all(is_refused));
    let before = lines.acknowledged.len();
    assert!(before > 100, "there was room for more than {before}");
    for session in &mut sessions {
        let refusals = lines.append(session);
        assert_eq!(refusals.len(), 10, "all are answered, and none is acknowledged");
        assert!(refusals.iter().all(|refusal| refusal.starts_with("error full ")), "{refusals:?}");
    }
    lines.check(&boxes, &MEMBERS);
    for id in MEMBERS {
        make_room(&boxes, id);
    }
    wait_until("there is room", || !sessions.iter_mut().any(is_refused));
    for id in MEMBERS {
        boxes.kill(id);
    }
    start(&mut boxes, &MEMBERS);
    leader(&boxes, &MEMBERS);
    lines.check(&boxes, &MEMBERS);
    assert_eq!(lines.append(&mut boxes.attach(2, "s2")), Vec::<String>::new());
    lines.check(&boxes, &MEMBERS);
}

#[test]
fn a_client_of_a_member_with_a_full_disk_is_served_by_the_others() {
    let routes = r#"{"kvs-1": {"s0": 1}, "kvs-2": {"s1": 1}, "kvs-3": {"s2": 1}}"#;
    let client = format!(r#", "client": {{"type": "client", "box": "{{1}}", "routes": {routes}}}"#);
    let Some(mut boxes) = on_small_disks(&configuration_with("kvs", "", &client), &[0]) else { return };
    start(&mut boxes, &MEMBERS);
    leader(&boxes, &MEMBERS);
    fill(&boxes, 0);
    let (mut full, mut client) = (boxes.attach(0, "s0"), boxes.attach(1, "client"));
    let mut lines = 0;
    let value = "x".repeat(40_000);
    // The client uses s0 for as long as s0 responds.
    wait_until("the disk is full", || {
        lines += 1;
        assert_eq!(client.ask(&format!("put key-{lines} {lines}-{value}")), "ok");
        full.ask("log status").contains("standing=failed")
    });
    for line in 1..=lines {
        assert_eq!(client.ask(&format!("get key-{line}")), format!("value {line}-{value}"));
    }
}

#[test]
fn a_read_only_disk_is_reported_at_the_start() {
    let local = r#", "alone": {"type": "ledger", "box": "{0}", "attrs": {"log": "local"}}"#;
    let Some(mut boxes) = on_small_disks(&configuration_with("ledger", "", local), &[0]) else { return };
    let data = boxes.data_of(0);
    disks(&boxes).set_read_only(&data, true);
    start(&mut boxes, &MEMBERS);
    let mut session = boxes.attach(0, "s0");
    wait_until("its status reports it", || session.ask("log status").contains("standing=failed"));
    let status = session.ask("log status");
    assert!(status.contains("trouble=\"cannot ") && status.contains("Read-only file system"), "{status}");
    let stderr = boxes.stderr_of(0);
    assert!(stderr.contains("a log has failed agent=s0") && stderr.contains("agent=alone"), "{stderr}");
    let answer = boxes.attach(0, "alone").ask("append a line");
    assert!(answer.starts_with("error unknown ") && answer.contains("Read-only file system"), "{answer}");
    let mut lines = Lines::default();
    leader(&boxes, &[1, 2]);
    assert_eq!(lines.append(&mut boxes.attach(1, "s1")), Vec::<String>::new());
    boxes.kill(0);
    disks(&boxes).set_read_only(&data, false);
    start(&mut boxes, &[0]);
    lines.check(&boxes, &[0]);
    assert_eq!(boxes.attach(0, "alone").ask("append a line"), "ok 1");
}
