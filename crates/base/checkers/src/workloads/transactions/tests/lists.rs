//! Tests for `txn-list-append`, in the notation that the parent module explains. Unless noted otherwise, the
//! histories and anomalies come from the tests of Elle, Jepsen's transaction checker.

use super::*;

const LISTS: TransactionKind = TransactionKind::ListAppend;

#[test]
fn serializable_histories_are_valid() {
    expect(LISTS, &sequential(LISTS, &["rxax1", "ay1rx1", "ax2ay2", "rx12ry12", "ax3rx123"]), &[], "");
    // Overlapping transactions may take effect in any order.
    expect(LISTS, &concurrent(LISTS, &["rx12", "ax2", "ax1"]), &[], "");
    // A transaction may append twice to a list that it has read.
    expect(LISTS, &sequential(LISTS, &["rxax1ax2", "rx12"]), &[], "");
}

#[test]
fn g0_dirty_write() {
    expect(LISTS, &concurrent(LISTS, &["ax1ay1", "ax2ay2", "rx12ry21"]), &MODELS, "G0");
    expect(LISTS, &concurrent(LISTS, &["ax1ay1", "ax2ay2", "rx12ry12"]), &[], "");
    // A value that is missing from the longest read must have been appended after the values in that read. So
    // 2 was appended to y before 1, while 1 was appended to x before 2.
    expect(LISTS, &concurrent(LISTS, &["ax1ay1", "ax2ay2", "ax3ay3", "rx12", "ry2"]), &MODELS, "G0");
}

#[test]
fn g1a_aborted_read() {
    expect(LISTS, &concurrent(LISTS, &["!ax1", "rx1"]), &FROM_READ_COMMITTED, "G1a");
    expect(LISTS, &concurrent(LISTS, &["!ax1", "ax2", "rx12"]), &FROM_READ_COMMITTED, "G1a");
    expect(LISTS, &concurrent(LISTS, &["!ax1", "ax2", "rx2"]), &[], "");
    // An indeterminate transaction may have taken effect.
    expect(LISTS, &concurrent(LISTS, &["?ax1", "rx1"]), &[], "");
}

#[test]
fn g1b_intermediate_read() {
    expect(LISTS, &concurrent(LISTS, &["ax1ax2", "rx1"]), &FROM_READ_COMMITTED, "G1b");
    expect(LISTS, &concurrent(LISTS, &["ax1ax2", "rx12"]), &[], "");
    expect(LISTS, &concurrent(LISTS, &["ax1rx1ax2"]), &[], "");
}

#[test]
fn g1c_circular_information() {
    expect(LISTS, &concurrent(LISTS, &["ax1ry1", "ax2ay1", "rx12ry1"]), &FROM_READ_COMMITTED, "G1c");
    expect(LISTS, &concurrent(LISTS, &["ax1ry", "ax2ay1", "rx12ry1"]), &[], "");
}

#[test]
fn g_single_read_skew() {
    let skew = concurrent(LISTS, &["ax1ay1", "ax2ry", "rx12"]);
    expect(LISTS, &skew, &FROM_REPEATABLE_READ, "G-single");
    // The reader observes one write of a transaction and then misses another. Elle accepts this under
    // monotonic atomic view.
    let vanished = concurrent(LISTS, &["ax1ay1", "rx1ry"]);
    let forbidden_by =
        [MonotonicAtomicView, RepeatableRead, SnapshotIsolation, Serializable, StrictSerializable];
    expect(LISTS, &vanished, &forbidden_by, "G-single");
    expect(LISTS, &concurrent(LISTS, &["ax1ay1", "ryrx1"]), &FROM_REPEATABLE_READ, "G-single");
}

#[test]
fn g_nonadjacent_long_fork() {
    let fork = concurrent(LISTS, &["ax1", "rx1ry", "ay1", "ry1rx"]);
    expect(LISTS, &fork, &FROM_REPEATABLE_READ, "G-nonadjacent");
    // The reader missed a write of a transaction that itself missed a write (not from Elle).
    let adjacent = concurrent(LISTS, &["ax1az1", "rx1ry", "ay1rz"]);
    expect(LISTS, &adjacent, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
}

#[test]
fn g2_write_skew() {
    let skew = concurrent(LISTS, &["ax1ry", "ay1rx"]);
    expect(LISTS, &skew, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
    expect(LISTS, &concurrent(LISTS, &["ax1ry", "ay1rx1"]), &[], "");
}

#[test]
fn cycles_with_mixed_dependencies() {
    // The example from the Elle paper with renamed keys, and a history from Elle's test data.
    let paper = ["ax1ax3ax4ay2ay3ay4ay5az1az2", "ay8rx134", "az4ry23458rz124rx134", "at9rx134ry2345az3"];
    expect(LISTS, &concurrent(LISTS, &paper), &FROM_REPEATABLE_READ, "G-single");
    let no_skew = concurrent(LISTS, &["ax2", "ay1rx", "rzryax5", "az2rx2"]);
    expect(LISTS, &no_skew, &[RepeatableRead, Serializable, StrictSerializable], "G2-item");
}

#[test]
fn lost_update() {
    let lost = concurrent(LISTS, &["ax0", "rx0ax1", "rx0ax2"]);
    expect(LISTS, &lost, &FROM_REPEATABLE_READ, "lost-update");
    expect(LISTS, &concurrent(LISTS, &["ax0", "rx0ax1", "rx01ax2"]), &[], "");
}

#[test]
fn real_time() {
    let stale = sequential(LISTS, &["ax1", "ax2", "rx1", "rx12"]);
    expect(LISTS, &stale, &[StrictSerializable], "G-single-realtime");
    let future = timed(LISTS, &[("rx1ay1", 1, 2), ("ry1", 3, 4), ("ax1", 1, 6)]);
    expect(LISTS, &future, &[], "");
    // The first transaction completed before the last one started, so it read a value that had not been
    // written yet.
    expect(LISTS, &sequential(LISTS, &["rx1ay1", "ry1", "ax1"]), &MODELS, "invented");
    let between = timed(LISTS, &[("ax1ry1", 1, 9), ("rx1", 2, 3), ("ay1", 4, 5)]);
    expect(LISTS, &between, &[StrictSerializable], "G1c-realtime");
}

#[test]
fn an_acknowledged_append_is_lost() {
    expect(LISTS, &sequential(LISTS, &["ax1", "ax2", "rx2"]), &[StrictSerializable], "G0-realtime");
    expect(LISTS, &sequential(LISTS, &["ax1", "?ax2", "rx1"]), &[], "");
}

#[test]
fn lists_that_no_order_explains() {
    let orders = concurrent(LISTS, &["ax1", "ax2", "ax3", "rx13", "rx123"]);
    expect(LISTS, &orders, &MODELS, "incompatible-order");
    expect(LISTS, &concurrent(LISTS, &["ax1", "ax2", "rx121"]), &MODELS, "duplicate-elements");
    expect(LISTS, &concurrent(LISTS, &["ax1", "rx12"]), &MODELS, "invented");
    // The append of 1 was rolled back after the first read.
    expect(LISTS, &concurrent(LISTS, &["?ax1", "ax2", "rx1", "rx2"]), &FROM_READ_COMMITTED, "G1a");
}

#[test]
fn internal_consistency() {
    let internal = |texts: &[&str]| expect(LISTS, &concurrent(LISTS, texts), &MODELS, "internal");
    internal(&["ax1", "ax2", "rx1ax3rx1", "rx123"]);
    internal(&["ax1", "ax2rx", "rx12"]);
    expect(LISTS, &concurrent(LISTS, &["ax1", "ax2rx12", "rx12"]), &[], "");
    expect(LISTS, &concurrent(LISTS, &["rx1ax1"]), &FROM_READ_COMMITTED, "future-read");
}

#[test]
fn a_long_cycle_is_abbreviated() {
    // Each transaction shares a key with its predecessor, and appends to that key after the predecessor does.
    // A final reader observes the last transaction but misses the first.
    let mut history = History::new();
    for turn in 0..30 {
        let appends = [(turn, 2), (turn + 1, 1)].map(|(key, value)| Step::Append { key, value });
        history.extend(concurrent(LISTS, &["ax1"]).into_iter().map(|operation| Operation {
            call: appends.to_vec(),
            outcome: Outcome::Ok(appends.to_vec()),
            ..operation
        }));
        let found = json!([1, 2]);
        let read = vec![Step::Read { key: turn, found }];
        if turn > 0 {
            history.extend(concurrent(LISTS, &["rx"]).into_iter().map(|operation| Operation {
                call: vec![Step::Read { key: turn, found: Value::Null }],
                outcome: Outcome::Ok(read.clone()),
                ..operation
            }));
        }
    }
    assert_eq!(transactions(&history, Serializable, LISTS).validity, Validity::Valid);
    let last = vec![Step::Read { key: 30, found: json!([1]) }, Step::Read { key: 0, found: json!([]) }];
    let call = vec![Step::Read { key: 30, found: Value::Null }, Step::Read { key: 0, found: Value::Null }];
    let reader = concurrent(LISTS, &["rx"]).remove(0);
    history.push(Operation { call, outcome: Outcome::Ok(last), ..reader });
    let verdict = transactions(&history, Serializable, LISTS);
    assert_eq!(anomalies(&verdict), ["G-single"]);
    assert!(verdict.findings[0].what.contains("; 23 more steps follow; "), "{verdict:#?}");
    assert_eq!(verdict.findings[0].operations.len(), 31);
}

#[test]
fn an_answer_that_does_not_fit_its_request() {
    // Maelstrom accepts a reply that turns a read into an append (Maelstrom issue 14).
    let mut history = sequential(LISTS, &["ax1", "rx1"]);
    history[1].outcome = Outcome::Ok(vec![Step::Append { key: u64::from(b'x'), value: 1 }]);
    expect(LISTS, &history, &MODELS, "wrong reply");
}
